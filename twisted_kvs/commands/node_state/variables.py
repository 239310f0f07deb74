"""
Keeps the variables of function libraries between calls, as Redis does.

A library has ``local n = 0``, and a function that runs ``n = n + 1`` and returns ``n``.
Two calls must return 1 and 2.  To leave the library in the Lua process is not enough.
A step may be given up halfway and begin again, also in another process as a long step
(``commands/meter.py``), so a call would count twice or begin at 0.

So the replica keeps the variables as a text (``lua/variables.lua``), and passes it to
each call.  A step buffers the new texts, like its writes, until it has succeeded.  As
in Redis, the variables are not replicated, and end with the process.

Clients whose tokens have different prefixes do not share variables, since these may
hold the values of keys.

``Scripts`` reads and buffers the texts.  The cases are in
``resp/test_variables.py``.

Rule: R61, functions.
"""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.memory_limits import MemoryLimits

BYTES_MAX = 32 * 2**20
"""Limit for all variables of a node; a library has at most 1 MiB for each prefix."""


class VariablesOwner(NamedTuple):
    """One load of a library, and the clients that share its variables."""

    library: str
    stamp: int
    prefix: str


Variables: TypeAlias = LruCache[VariablesOwner, bytes]


def no_variables(memory: MemoryLimits) -> Variables:
    """Return the variables of a node that has just started."""
    return LruCache(memory.cache(BYTES_MAX), size=lambda owner, text: 300 + len(text))
