"""What real nodes run on in a simulation: cluster, clocks, network and disks."""
