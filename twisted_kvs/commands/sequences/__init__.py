"""
Lists and streams of any length, stored in rows.

The *position* of an element is its sort key.  ``core/crdt/sequences/lanes.py`` defines
lanes and runs.

Rule: R42, sequences and rows.
"""
