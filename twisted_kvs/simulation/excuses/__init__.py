"""Excuses: the faults after which a checker accepts a broken guarantee."""
