"""Clients: of HTTP, of Redis, of pub/sub and of the change feed."""
