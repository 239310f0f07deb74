"""
Replication between nodes: anti-entropy by gossip and deltas, eager pushes, compaction
of tombstones, catch-up of replicas, and failover of the primary (R7 to R12, R15, R19,
R38).

Rules: R7, a pull is one atomic delta; R12, stable; R15, roles; R19, gossip;
R38, failover and handover.
"""
