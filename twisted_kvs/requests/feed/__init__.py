"""
Sends the change feed and keyspace events to their readers.

Rules: R26, feed; R36, pub/sub and keyspace notifications.
"""
