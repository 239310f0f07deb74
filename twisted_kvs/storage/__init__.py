"""
Local storage of a node's versions: SQLite or memory, behind one interface.

``api.py`` defines the terms of this package: stage, valid, fold and fence.
"""
