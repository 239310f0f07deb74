"""
Reads of many keys from a replica: listings, the change feed and the owner's records.

Rules: R24, lists; R26, feed.
"""
