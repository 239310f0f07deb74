"""Pub/sub, keyspace notifications and client-side caching."""
