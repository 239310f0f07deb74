"""The names of the nodes of a simulated cluster."""

from __future__ import annotations

from twisted_kvs.core.causality import Name

NAMES = [Name(f"127.0.0.1:{port}") for port in range(8080, 8084)]
A, B, C, D = NAMES
