"""Sends large values to real nodes, over a new connection each time."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.process.asking import status
from tests.process.harness import (
    MIB,
    NodeProcess,
)
from tests.process.machines import redis_port
from tests.process.oracle_case import Line

LARGEST = os.urandom(16 * MIB)
REFUSALS = "TRYAGAIN", "BUSY"


def address_of(name: str) -> tuple[str, int]:
    """Return the address of a node's Redis port."""
    return name.split(":", maxsplit=1)[0], redis_port(name)


def send(name: str, *commands: Sequence[Any]) -> list[Any]:
    """Send a pipeline of Redis commands, and return the replies without their marks."""
    pipeline = [
        [word if isinstance(word, bytes) else str(word).encode() for word in command]
        for command in commands
    ]
    with closing(Line(address_of(name))) as line:
        replies = line.ask(pipeline)
    return [reply[-1] for reply in replies]


def redis(name: str, *command: Any) -> Any:
    """Return the reply to one command; an error is a ``str``."""
    return send(name, command)[0]


def outcome(name: str, *command: Any) -> object:
    """Return 200 for a reply, 503 for a refusal that a client may repeat."""
    try:
        reply = redis(name, *command)
    except ConnectionError:
        return 503
    if not isinstance(reply, str):
        return 200
    return 503 if reply.startswith(REFUSALS) else reply


def file_bytes(node: NodeProcess) -> int:
    """Return the size of a node's database and write-ahead log."""
    files = Path(node.settings["KVS_DATA_DIR"]).glob("kvs.sqlite*")
    return sum(file.stat().st_size for file in files)


def have_same_writes(names: Sequence[str]) -> bool:
    """Return whether the nodes at these addresses have equal version vectors."""
    first, *others = [status(name)["version_vector"] for name in names]
    return all(one == first for one in others)
