"""Describes the cluster's nodes to Sentinel and Redis Cluster clients."""
