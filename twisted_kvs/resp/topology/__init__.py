"""What Sentinel and Redis Cluster clients are told about the nodes."""
