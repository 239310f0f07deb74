"""Addresses, TLS and sending, for the connections of peers and of clients."""
