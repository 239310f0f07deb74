"""
The operations of a node for clients (reads, writes, change feed, pub/sub, view
changes), whether they come by HTTP or the Redis protocol.
"""
