"""
Backups, each read from one snapshot of one replica.

``batches.py`` reads a snapshot, ``sources.py`` keeps the snapshots of a replica, and
``exports.py`` brings the batches to a client at any node.
"""
