"""Serves the change feed (R26) and keyspace events (R36) to their readers."""
