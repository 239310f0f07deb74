"""
The list of writes that have lost to concurrent ones, as nodes keep and exchange it.

Invariant: a list has no values.  Members of sets and sorted sets count as values; the
names of a hash's fields do not.

Rule: R5, winner.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Literal, TypeAlias

import msgspec

from twisted_kvs.core.formats.wire import Natural, PeerMessage

LOSSES_MAX, BYTES_MAX = 10_000, 4 * 2**20
OF_KEY_MAX = 10
"""Limit for the losses of one key, so that a large hash does not displace all keys."""

What: TypeAlias = Literal["write", "delete", "field", "score"]
LostTo: TypeAlias = Literal["write", "delete", "type"]


class Loss(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """A write that has lost a conflict; all replicas make the same record of it."""

    ts: Natural
    key: str
    what: What
    field: str
    lost_to: LostTo
    node: str
    winner: str
    """The nodes that made this write and the winning one; empty if unknown."""

    @property
    def size(self) -> int:
        """The most memory that this entry takes, roughly."""
        return 250 + 4 * (len(self.key) + len(self.field))


class AskLosses(PeerMessage, frozen=True, tag="AskLosses"):
    """Asks a member for its newest losses, of named keys or of keys with a prefix."""

    keys: tuple[str, ...] = ()
    prefix: str = ""
    limit: Natural = LOSSES_MAX


class Losses(PeerMessage, frozen=True, tag="Losses"):
    """A list of losses, the newest first; answers ``AskLosses``."""

    losses: list[Loss]
    dropped_ts: Natural = 0
    """The timestamp of the newest loss that a limit has left out; 0: none."""


def newest(lists: Sequence[Losses], limit: int = LOSSES_MAX) -> Losses:
    """Merge lists, and keep the newest losses that the limits allow."""
    kept, count_by_key, free_bytes = list[Loss](), Counter[str](), BYTES_MAX
    dropped_ts = max([one.dropped_ts for one in lists])
    for loss in sorted({loss for one in lists for loss in one.losses}, reverse=True):
        if len(kept) == limit or free_bytes < loss.size:
            return Losses(kept, max(dropped_ts, loss.ts))
        if count_by_key[loss.key] == OF_KEY_MAX:
            dropped_ts = max(dropped_ts, loss.ts)
        else:
            kept.append(loss)
            count_by_key[loss.key] += 1
            free_bytes -= loss.size
    return Losses(kept, dropped_ts)
