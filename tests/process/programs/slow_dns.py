"""
``twistd`` with a resolver that a test controls.

The address of a host is in the file ``dns/HOST`` of the working directory.
"""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

from twisted.scripts.twistd import run

resolve = socket.getaddrinfo


def look_up(host: str, *arguments: Any, **options: Any) -> Any:
    """Resolve a name by its file; never ask the machine's resolver for one."""
    entry = Path("dns", host)
    address = entry.read_text("utf-8") if entry.exists() else host
    return resolve(address, *arguments, **options | {"flags": socket.AI_NUMERICHOST})


setattr(socket, "getaddrinfo", look_up)  # noqa: B010  # mypy forbids to assign it
run()
