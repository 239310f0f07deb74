"""Parses the requests of HTTP clients, and encodes the bodies of their answers."""
