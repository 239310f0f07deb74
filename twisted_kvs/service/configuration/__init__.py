"""Reads and checks the options, variables and files that configure a node."""
