"""Sends fresh writes to the other replicas at once, and receives theirs."""
