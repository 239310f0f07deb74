"""
The cap on a node's data: chooses and evicts keys, or refuses writes (R45).

Rule: R45, eviction.
"""
