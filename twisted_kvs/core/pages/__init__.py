"""
Hashes, sets and sorted sets of any size, stored in pages (R47).

A *collection* is a value of one of these types.  ``crdt/heads.py`` describes what its
own key holds when it is large.

Rule: R47, pages.
"""
