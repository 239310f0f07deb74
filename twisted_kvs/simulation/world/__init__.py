"""The environment that the nodes run in: cluster, clocks, network and disks."""
