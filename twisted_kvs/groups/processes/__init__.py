"""Starts a process for each group, with its ports and its data directory."""
