"""Answers the messages of other nodes."""
