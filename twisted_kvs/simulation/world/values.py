"""Lets checkers read the values that a node leaves unread (``core/unread.py``)."""

from __future__ import annotations

from collections.abc import Callable

from twisted_kvs.core.versions import Antichain, Outlines
from twisted_kvs.node import Node

from .disk import SimulatedDisk


def whole(node: Node, siblings: Outlines) -> Antichain:
    """Return siblings at a simulated node with their values."""
    assert isinstance(node.storage, SimulatedDisk)
    return node.storage.whole(siblings)


def applied_values(node: Node) -> Callable[[str], Antichain]:
    """Return a checker's lookup of a node's applied siblings, with their values."""
    return lambda key: whole(node, node.replica.antichains.applied(key))


def durable_values(node: Node) -> Callable[[str], Antichain]:
    """Return a checker's lookup of a node's durable siblings, with their values."""
    return lambda key: whole(node, node.replica.antichains.durable(key))
