"""Addresses, HTTP/1.1, TLS, and the pool of idle connections."""
