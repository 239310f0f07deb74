"""
Sharding: several groups on a machine, with a process each (G1 to G9).

Rules: G1, slots; G9, placement of replicas.
"""
