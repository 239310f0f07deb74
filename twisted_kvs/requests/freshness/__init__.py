"""Fetches the writes that a request needs before this node answers it."""
