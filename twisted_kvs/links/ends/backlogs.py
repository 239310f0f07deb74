"""
Counts the changed keys that wait for a mirror, also while its line is cut.

A shop mirrors ``sale:`` to head office, and is cut off.  It writes ``sale:a`` and
``sale:b`` twice each, and deletes ``sale:gone``.  Its link reads no change feed
meanwhile, so the status could not say how many keys wait.  A count of the writes would
say five, although only three keys will travel.

So the source scans its change feed, without values, from the checkpoint that the target
has reached.  The scan remembers the names that it has seen, here three, and later goes
on from where it has stopped.

Head office may have 1,000 shops that are cut off, each with another checkpoint.  Two
scans that have caught up with the same names will always agree, so they become one.
All scans together get only a small share of the node's time.  A count that is not
complete has ``more_may_wait``.

``LinkReports`` calls ``count`` for the status, and for the answer to a link's report.
The cases are ``test_during_a_cut`` and ``test_many_shops_share_a_scan`` in
``links/test_status.py``.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field

from twisted.internet.defer import TimeoutError as DeferredTimeoutError

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.links.calls.reports import Backlog, Position
from twisted_kvs.node_api import NodeApi

from .store import shielded

COUNT_MAX, NAMES_MAX = 10_000, 100_000
"""A scan stops for good at this many names, or when all scans together have that many.
Each name takes about 70 bytes."""
TIME_SHARE, ROUND_S = 0.02, 0.5
"""Scans get this share of the time, and at most ``ROUND_S`` at once; no answer waits
longer for them."""
FRESH_S = 5.0
"""A count is complete if its scan has caught up no longer ago than this."""
UNUSED_S = 120.0
"""A scan is dropped if its count is not asked for, as when its mirror is live again."""


@dataclass(eq=False)
class _Scan:
    """A place in the change feed, and the keys that have changed before it."""

    prefix: str
    """In stored form."""
    since: str
    tried_at: float
    names: set[int] = field(default_factory=set)
    """The hashes of the names."""
    count: int = 0
    caught_up_at: float = -math.inf
    has_stopped: bool = False
    lacks_deletes: bool = False
    """Whether the source has forgotten deletes before this scan has read them."""

    def add(self, page: Watched, names_max: int) -> bool:
        """Count the keys of a page; return whether the scan can go on."""
        if not page.lacks_writes:
            # After a reset the feed lists all keys; the mirror will send them all.
            self.lacks_deletes |= page.reset and bool(self.since)
            self.names.update(hash(one.key) for one in page.entries)
            self.since, self.count = page.checkpoint, min(len(self.names), COUNT_MAX)
        if page.lacks_writes or self.count >= names_max:
            self.names, self.has_stopped, self.caught_up_at = set(), True, -math.inf
        return not self.has_stopped


@dataclass(eq=False)
class _Mirror:
    """The scan of one shop's rule."""

    checkpoint: str
    scan: _Scan
    used_at: float = 0.0


class Backlogs:
    """The scans of one node."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._mirrors: dict[tuple[str, Rule], _Mirror] = {}
        self._is_scanning = False
        self._credit_s, self._credited_at = ROUND_S, node.runtime.now()

    async def count(
        self, positions: Mapping[str, list[Position]]
    ) -> dict[str, list[Backlog]]:
        """Return, by shop, how many keys wait after the checkpoint of each mirror."""
        runtime = self._node.runtime
        mirrors = {
            (shop, one.rule): self._mirror(shop, one)
            for shop, some in positions.items()
            for one in some
        }
        if mirrors and not self._is_scanning and self._renew_credit() > 0:
            scanning = shielded(self._scan_all([*mirrors.values()]))
            with suppress(DeferredTimeoutError):
                await scanning.addTimeout(ROUND_S, runtime.clock)
        now = runtime.now()
        return {
            shop: [_backlog(one, mirrors[shop, one.rule].scan, now) for one in some]
            for shop, some in positions.items()
        }

    def drop_unused(self) -> None:
        """Free the memory of the scans that are no longer needed."""
        oldest = self._node.runtime.now() - UNUSED_S
        self._mirrors = {k: m for k, m in self._mirrors.items() if m.used_at > oldest}

    def _mirror(self, shop: str, position: Position) -> _Mirror:
        rule, since, now = position.rule, position.checkpoint, self._node.runtime.now()
        mirror = self._mirrors.get((shop, rule))
        if mirror is None or mirror.checkpoint != since:
            scan = _Scan(encoded_key(rule.db, rule.name_at(shop)), since, now)
            mirror = self._mirrors[shop, rule] = _Mirror(since, scan)
        mirror.used_at = now
        return mirror

    def _renew_credit(self) -> float:
        """Return for how long scans may run now."""
        now = self._node.runtime.now()
        earned_s = TIME_SHARE * (now - self._credited_at)
        self._credit_s, self._credited_at = min(self._credit_s + earned_s, ROUND_S), now
        return self._credit_s

    async def _scan_all(self, mirrors: list[_Mirror]) -> None:
        """Advance the scans that have waited longest, and unite those that agree."""
        now = self._node.runtime.now
        self.drop_unused()
        began, self._is_scanning = now(), True
        users: dict[_Scan, list[_Mirror]] = {}
        for mirror in mirrors:
            users.setdefault(mirror.scan, []).append(mirror)
        held = sum(len(one.names) for one in {m.scan for m in self._mirrors.values()})
        caught_up: dict[tuple[str, bool, frozenset[int]], _Scan] = {}
        try:
            for scan in sorted(users, key=lambda one: one.tried_at):
                if now() >= (until := began + self._credit_s):
                    break
                held -= len(scan.names)
                if await self._advance(scan, until, min(COUNT_MAX, NAMES_MAX - held)):
                    key = scan.prefix, scan.lacks_deletes, frozenset(scan.names)
                    if (first := caught_up.setdefault(key, scan)) is not scan:
                        for mirror in users[scan]:
                            mirror.scan = first
                        continue
                held += len(scan.names)
        finally:
            self._is_scanning = False
            # Limit the debt: a feed may wait 5 s for missing writes, which is no work.
            self._credit_s = max(self._credit_s - (now() - began), -ROUND_S)

    async def _advance(self, scan: _Scan, until: float, names_max: int) -> bool:
        """Read the feed of a scan; return whether it has caught up."""
        if scan.has_stopped:
            return False
        node, now = self._node, self._node.runtime.now
        scan.tried_at = now()
        options = WatchOptions(prefix=scan.prefix, since=scan.since, values=False)
        with (
            suppress(KVSError),  # The count then stays incomplete.
            closing(await node.watch(options, EMPTY_PAYLOAD, ends=True)) as watch,
        ):
            while page := await watch.next():
                if not scan.add(page, names_max):
                    break
                if page.live:
                    scan.caught_up_at = now()
                    return True
                if now() >= until:
                    break
        return False


def _backlog(position: Position, scan: _Scan, now: float) -> Backlog:
    waiting = min(scan.count + position.postponed, 2**53 - 1)
    is_partial = scan.lacks_deletes or now - scan.caught_up_at > FRESH_S
    return Backlog(position.rule, waiting, is_partial)
