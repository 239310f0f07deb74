"""
Hashes, sets and sorted sets of any size, stored in pages.

These three types are the collections.  ``crdt/heads.py`` describes the head of a large
collection.

Rule: R47, pages.
"""
