"""Garbage collection of tombstones, causal history and rows."""
