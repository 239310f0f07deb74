"""Reads the keys of a running Redis, or of an RDB file."""
