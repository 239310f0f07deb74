"""Runs queries and steps on this node's own store."""
