"""
Local storage of a node's versions: SQLite, with its files on disk or in memory.

``api.py`` explains stages and full joins.
"""
