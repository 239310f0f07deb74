"""
Reads of many keys from a replica: listings and the change feed.

Rules: R24, lists; R26, feed.
"""
