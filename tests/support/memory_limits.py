"""Lowers the limits that follow from memory, for the nodes of one test."""

from __future__ import annotations

from unittest import TestCase

from twisted_kvs.core.memory_limits import PLENTY


def patch_limits(test: TestCase, **limits: int) -> None:
    """Change fields of the default ``MemoryLimits``, also for nodes that run."""
    for name, value in limits.items():
        test.addCleanup(object.__setattr__, PLENTY, name, getattr(PLENTY, name))
        object.__setattr__(PLENTY, name, value)
