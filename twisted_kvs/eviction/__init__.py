"""
The cap on a node's data: chooses and evicts keys, or refuses writes.

Rule: R45, eviction.
"""
