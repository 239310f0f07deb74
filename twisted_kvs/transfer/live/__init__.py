"""Keeps a copy equal to a source that its clients go on changing, and verifies it."""
