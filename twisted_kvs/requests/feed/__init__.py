"""
Sends the change feed (R26) and keyspace events (R36) to their readers.

Rules: R26, feed; R36, pub/sub and keyspace notifications.
"""
