"""The calls of all clients, without I/O: each is a generator of actions."""
