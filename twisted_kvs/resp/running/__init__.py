"""Runs the parsed commands of a client: one by one, in pipelines, or blocking."""
