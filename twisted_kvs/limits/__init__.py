"""Overload protection and graceful shutdown, shared by the HTTP and Redis ports."""
