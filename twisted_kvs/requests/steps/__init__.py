"""Turns the commands of Redis clients into requests."""
