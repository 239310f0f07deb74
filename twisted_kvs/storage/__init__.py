"""
Local storage of a node's versions: SQLite, with its files on disk or in memory.

``api.py`` defines the terms of this package: stage, valid, fold and fence.
"""
