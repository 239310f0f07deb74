"""
Lists and streams of any length, stored in many internal keys (rows).

``sequence.py`` explains the layout, and ``core/crdt/sequences/lanes.py`` how it merges.

Rule: R42, sequences and rows.
"""
