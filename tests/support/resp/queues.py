"""Fills and reads the lists and streams of a simulated cluster."""

from __future__ import annotations

from itertools import takewhile
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.commands.sequences.row_buffer import RowBuffer
from twisted_kvs.core.keys.rows import ROWS, is_internal
from twisted_kvs.node import Node
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


def ask(line: SimulatedRedisClient, *words: str | bytes | int) -> Any:
    """Send a command, and wait as long as a failover takes."""
    return line.ask(*words, limit_s=9)


def read(line: SimulatedRedisClient, *options: str | int, who: str = "ada") -> str:
    """Read new entries; return the first letter of each value."""
    found = ask(line, "XREADGROUP", "GROUP", "g", who, *options, "STREAMS", "s", ">")
    return "".join([one[1][1][:1].decode() for one in found[0][1]] if found else [])


def jobs(name: str, count: int, size: int = 100) -> list[bytes]:
    """Return numbered elements of one size."""
    return [f"{name}{n}".encode().ljust(size, b".") for n in range(count)]


def note_keys(case: SynchronousTestCase, method: str) -> list[str]:
    """Return a list that gets the first argument of each call of a ``RowBuffer``."""
    keys, original = list[str](), getattr(RowBuffer, method)

    def noting(rows: RowBuffer, key: str, *others: str) -> Any:
        keys.append(key)
        return original(rows, key, *others)

    case.patch(RowBuffer, method, noting)
    return keys


def internal_keys(node: Node) -> list[str]:
    """Return the rows and receipts that a node stores, deleted ones included."""
    listed = node.replica.antichains.lister(values=False)(ROWS)
    return [*takewhile(is_internal, [key for key, siblings in listed if siblings])]
