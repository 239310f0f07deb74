"""One connection of a Redis client: its input, its replies and its limits."""
