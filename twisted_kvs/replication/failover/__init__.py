"""Moves the role of the primary to another replica."""
