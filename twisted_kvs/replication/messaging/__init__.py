"""Sends requests to peers, also to those that cannot be dialled or are far away."""
