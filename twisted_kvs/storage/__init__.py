"""
Local storage of a node's versions: SQLite, with its files on disk or in memory.

Begin with ``sqlite/tables/columns.py``, which shows the row of a version, and with
``committer.py``, which starts each commit.  ``api.py`` has the invariants of a store.
"""
