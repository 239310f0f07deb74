"""
The simulated environment that real nodes run in: cluster, clocks, network and disks.
"""
