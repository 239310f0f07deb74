"""The Redis port: serves the keys of the HTTP API over RESP, Redis' protocol."""
