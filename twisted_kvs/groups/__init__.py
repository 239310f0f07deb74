"""
Sharding: several groups on a machine, with a process each.

Rules: G1, slots; G9, placement of replicas.
"""
