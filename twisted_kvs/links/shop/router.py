"""
Keeps a wrong address of head office from losing a shop, or its orders.

An operator runs ``kvs link set --all --office other.test:8080``, but that is a test
node that has imported head office's keys.  A shop that simply moved would send it the
access token and its orders, and would never hear the correction.  Trying the address is
not enough: with head office's auth file and certificates, the test node would accept
the shop.

So a new way, which is a URL with the CA to trust there, must first prove that it leads
to the same cluster:

1. Asked without a token, it must answer with the identity that the shop has last heard
   over a trusted way.  The identity names one write of a key, not its value, so no
   import of the key has it.  A copy of a node's data directory does have it.
2. Then it must accept the token.

The shop keeps its old ways until then.  Here the first step fails.  ``other.test`` gets
no token and no order, and ``kvs link ls`` shows the shop's setup as "refused", with the
reason.

The shop stores the identity, so a proof works even when all old ways are dead.  The
identity is no secret, and protects from mistakes.  Only the certificate protects from
an attacker.

``Link`` calls ``hear`` with each answer of head office to a report.  ``LinkService``
starts ``run``, which probes the ways that ``ways.py`` selects.  This module does no
I/O.

The case is ``test_copied_keys`` in ``links/test_routes.py``.  See
``docs/reference/links.md#addresses-and-ca``.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple, Protocol, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from twisted_kvs.core.errors import KVSError
from twisted_kvs.links.calls.reports import Addresses, Route
from twisted_kvs.links.fleet.changes import ca_id
from twisted_kvs.links.fleet.shops import NOT_STORED, STORED, UNANSWERED

from . import ways
from .transfer import World
from .ways import Way

PROBE_POLL_S = 1.0
PROBE_REPORTS = 20
"""The wait between two probes of a way doubles up to so many intervals between reports,
because a line may be metered.  While the shop is cut off, the limit is one interval."""
REASONS_MAX = 3
"""A report gives the reasons for at most this many unproven ways."""
OTHER_CLUSTER = (
    "it does not have head office's identity; if head office was restored there, the "
    "shop needs a new file"
)
DOWNGRADE = "a shop that uses https takes no http address"
_WANTED, _TRUST = "route", "ways"
"""The names of two records.  In a partition of the shop, a proof on one side must not
overwrite the route that the other side has heard."""
_T = TypeVar("_T")


class Dialler(Protocol):
    """The connections to head office.  Its methods fail only with a ``KVSError``."""

    @property
    def is_cut(self) -> bool:
        """Whether the last request has found no node that serves the shop."""

    def use_ways(self, trusted: Sequence[Way]) -> None:
        """Send all calls over these ways from now on."""

    def why_unusable(self, ca: str, wall_s: float) -> str:
        """Return the part of a CA that the shop cannot use; empty if there is none."""

    async def identities_at(self, way: Way) -> list[str]:
        """Ask which cluster a way leads to, without the access token."""

    async def try_token(self, way: Way) -> None:
        """Raise unless a node takes the shop's requests over a way."""


class SealedRecords(Protocol):
    """Records that only this link can write.  It fails only with a ``KVSError``."""

    async def load(self, name: str, kind: type[_T]) -> _T | None:
        """Return a record, if it was stored with the present file."""

    async def save(self, name: str, value: object) -> None:
        """Store a record durably."""


class _Trust(Struct, frozen=True):
    in_file: Route
    """
    The addresses and CA of the link's file when this was stored.  If an operator edits
    them, the shop goes back to the ways of the file.
    """
    routes: tuple[Route, ...]
    """The trusted ways."""
    cluster: str = ""
    """The identity that the shop has last heard over one of them."""


class _Probes(NamedTuple):
    """The failed probes of one way."""

    failures: int = 0
    ended_at: float = -math.inf
    jitter: float = 1.0
    reason: str = UNANSWERED

    def due_at(self, limit_s: float) -> float:
        return self.ended_at + self.jitter * min(2.0 ** min(self.failures, 20), limit_s)


@dataclass(eq=False)
class ProvingRouter:
    """The ``Router`` of a shop."""

    in_file: Route
    dialler: Dialler
    records: SealedRecords
    world: World
    report_s: float

    def __post_init__(self) -> None:
        self._heard = Route()
        """The addresses and the CA that head office has named.  For an empty part, the
        shop uses that of its file."""
        self._trust = self._stored = _Trust(self.in_file, (self.in_file,))
        self._probes: dict[Way, _Probes] = {}
        self._ca_fault = ""

    @property
    def _wanted(self) -> Route:
        return ways.updated(self.in_file, self._heard)

    @property
    def _trusted(self) -> list[Way]:
        return ways.ways_of(*self._trust.routes)

    @property
    def ca_id(self) -> str:
        return self._wanted.ca and ca_id(self._wanted.ca)

    @property
    def obstacle(self) -> str:
        # A proof shows only that the CA of today's certificates is usable.
        if self._ca_fault:
            return f"the shop cannot use all of its CA, which has {self._ca_fault}"
        wanted, trusted = self._wanted, self._trusted
        if not (unproven := ways.unproven(wanted, trusted)):
            is_stored = self._trust.routes == self._stored.routes
            return "" if is_stored else NOT_STORED
        reasons = [f"{way.url}: {self._reason(way)}" for way in unproven[:REASONS_MAX]]
        if more := len(unproven) - len(reasons):
            reasons.append(f"and {more} more")
        has_moved = {*trusted} <= {*ways.ways_of(wanted)}
        state = "does not use all of them" if has_moved else "still uses the old ones"
        return f"{STORED}, but {state} ({'; '.join(reasons)})"

    @property
    def addresses(self) -> Addresses:
        # Leave out a way that a restart would lose, or that the shop is giving up.
        stored = ways.ways_of(*self._stored.routes)
        kept = [one for one in self._trusted if one in stored] or stored
        urls, in_file = tuple(sorted({one.url for one in kept})), self.in_file.office
        return Addresses(in_file, () if {*urls} == {*in_file} else urls)

    def _reason(self, way: Way) -> str:
        if ways.is_downgrade(way, self._trusted):
            return DOWNGRADE
        return self._probes.get(way, _Probes()).reason

    async def load(self) -> None:
        if stored := await self.records.load(_TRUST, _Trust):
            if stored.in_file != self.in_file:
                stored = replace(self._trust, cluster=stored.cluster)
            self._trust = self._stored = stored
            self.dialler.use_ways(self._trusted)
        self._heard = await self.records.load(_WANTED, Route) or Route()
        self._check_ca()

    def _check_ca(self) -> None:
        ca = self._wanted.ca
        self._ca_fault = ca and self.dialler.why_unusable(ca, self.world.wall_s())

    async def hear(self, cluster: str, route: Route | None) -> None:
        self._trust = replace(self._trust, cluster=cluster or self._trust.cluster)
        await self._save_trust()
        if route is not None and route != Route():
            heard = ways.updated(self._heard, route)
            await self.records.save(_WANTED, heard)
            if heard != self._heard:
                self._heard, self._probes = heard, {}
                self._check_ca()

    async def _save_trust(self) -> None:
        while (trust := self._trust) != self._stored:
            await self.records.save(_TRUST, trust)
            self._stored = trust

    async def run(self) -> None:
        """Probe the ways that are not proven, one at a time; it never returns."""
        while True:
            await self.world.sleep(PROBE_POLL_S)
            if way := self._next_way():
                await self._probe(way)

    def _next_way(self) -> Way | None:
        is_cut, now = self.dialler.is_cut, self.world.now()
        limit_s = self.report_s * (1 if is_cut else PROBE_REPORTS)
        found = ways.to_probe(self._wanted, self._trusted, is_cut=is_cut)
        # Shuffle the ways, so that shops spread over the nodes of head office.
        self.world.rng.shuffle(found)
        due_at = {w: self._probes.get(w, _Probes()).due_at(limit_s) for w in found}
        due = [one for one in found if due_at[one] <= now]
        return min(due, key=due_at.__getitem__, default=None)

    async def _probe(self, way: Way) -> None:
        wanted = self._wanted
        reason = await self._why_unproven(way)
        if wanted != self._wanted:
            return
        if reason:
            failures = self._probes.get(way, _Probes()).failures + 1
            jitter = self.world.rng.uniform(0.5, 1)
            self._probes[way] = _Probes(failures, self.world.now(), jitter, reason)
            return
        trusted = ways.after_proof(way, wanted, self._trusted)
        self._trust = replace(self._trust, routes=ways.routes_of(trusted))
        # Do not wait for the store: a full shop needs the way to get rid of its orders.
        self.dialler.use_ways(trusted)
        with suppress(KVSError):  # The next answer to a report tries again.
            await self._save_trust()

    async def _why_unproven(self, way: Way) -> str:
        try:
            identities = await self.dialler.identities_at(way)
            if not self._trust.cluster:
                return "the shop has not heard head office's identity yet"
            if self._trust.cluster not in identities:
                return OTHER_CLUSTER
            await self.dialler.try_token(way)
        except KVSError as error:
            return f"{error!s:.250}"
        return ""
