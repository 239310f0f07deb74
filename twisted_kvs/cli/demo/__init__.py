"""``kvs demo``: a cluster of processes on this machine, and its web page."""
