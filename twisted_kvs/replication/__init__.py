"""
Brings each write to all replicas, and keeps one of them the primary.

* ``pushes/`` sends a new write to the other replicas at once.
* ``gossip/`` finds the writes that a replica has missed, and ``catch_up/`` copies them.
* ``compaction/`` frees the space of deleted keys once all members know of the delete.
* ``primary.py`` ranks the replicas, and ``failover/`` moves the role of primary.
* ``own_standing.py`` decides whether this node has caught up, and ``replica_set.py``
  records what its peers have.
* ``messaging/`` sends the requests of all these parts, and ``wiring.py`` creates them.

Rules: R7, a pull is one atomic delta; R12, stable; R15, roles; R19, gossip;
R38, failover and handover.
"""
