"""The names of keys: limits, databases, patterns, rules, and internal keys."""
