"""Fault injection: network, processes, disks, clocks and membership changes."""
