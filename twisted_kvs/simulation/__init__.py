"""
The deterministic simulator: clusters of real nodes on a virtual clock and a simulated
network, with injected faults.
"""
