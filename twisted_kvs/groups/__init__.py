"""Sharding: several groups on a machine, with a process each (G1 to G9)."""
