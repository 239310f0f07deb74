"""Excuses: the simulated faults after which a checker accepts a broken guarantee."""
