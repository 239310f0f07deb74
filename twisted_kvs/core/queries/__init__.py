"""
Reads of many keys from a replica: listings (R24) and the change feed (R26).

Rules: R24, lists; R26, feed.
"""
