"""Reads this node's store: single keys, listings, counts and read-only steps."""
