"""The names of keys: their limits, their databases, and internal and linked keys."""
