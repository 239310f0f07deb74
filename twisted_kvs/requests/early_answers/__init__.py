"""
Early answers: with ``KVS_REDIS_COMMIT_MS``, the primary replies before its commit.

That saves a Redis client the wait for the disk, but a failover may lose a write that
the client has seen.  Begin at ``unsettled.py``.  The applied state of a node is what it
has in memory, and the durable state is that of its last commit.
"""
