"""
Executed requests to write, so that a repeated one is not executed again (R22).

A node learns of a request by executing it, or together with its writes: from a push or
a delta.  It forgets all of them when its process ends.

Invariant: the versions of an indexed request are in the applied state, or were replaced
there.  Only indexed requests are sent to peers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from twisted_kvs.core.causality import EMPTY, Actor, VersionVector, covers, join
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.versions import Version

CLIENTS_S = 120.0
"""How long a request is kept that has an id of its client."""
FORWARDED_S = 8.0
"""How long a request is kept that has an id of the node that forwarded it.  That node
repeats it when there is a new primary, which takes more than three seconds."""
REQUESTS_MAX = 100_000
"""Limit for the requests of either kind; the oldest are forgotten."""
SENT_MAX = 10_000
"""Limit for the writes of the requests that one delta names, 1 to 2 MB; the newest
requests are named."""


def forwarding_id(boot_id: int, number: int) -> str:
    """Return an id for a request that a node forwards; no client can send it."""
    return f" {boot_id:x}.{number}"


def is_forwarding_id(request_id: str) -> bool:
    """Return whether a node has made an id, which it then uses for one request."""
    return request_id.startswith(" ")


class ExecutedRequests:
    """The requests that one node knows, by id and by their first version."""

    def __init__(self) -> None:
        self._now = 0.0
        self._by_id: dict[str, Executed] = {}
        self._indexed: dict[Actor, dict[int, Executed]] = {}
        """By actor and counter of the first version, in ascending order."""
        self._ends: tuple[deque[tuple[float, Executed]], ...] = deque(), deque()
        """When each request is forgotten: those of clients, and forwarded ones."""
        self.elsewhere: VersionVector = EMPTY
        """Covers the versions of the requests that other nodes have executed."""

    def __len__(self) -> int:
        return len(self._by_id)

    def find(self, request_id: str) -> Executed | None:
        return self._by_id.get(request_id)

    def add_forwarded(self, request: Executed, vector: VersionVector) -> None:
        """
        Remember a request that another node has executed for this one.

        :param vector: of the payload in its answer.
        """
        self.add(request, indexed=False)
        self.elsewhere = join(self.elsewhere, vector)

    def add(self, request: Executed, *, indexed: bool = True) -> None:
        """
        Remember a request; of two executions with the same id, ``find`` has the first.

        Both are sent to peers, which may get the versions of only one.

        :param indexed: False if this node only forwarded it.
        """
        known = self._by_id.get(request.id)
        if known is None:
            known = self._by_id[request.id] = request
            self._keep_for_a_while(request)
        actor, counter = request.first
        if indexed and counter > next(reversed(self._indexed.get(actor, {})), 0):
            if known.first != request.first:
                known = request
                self._keep_for_a_while(request)
            self._indexed.setdefault(actor, {})[counter] = known

    def _keep_for_a_while(self, request: Executed) -> None:
        forwarded = is_forwarding_id(request.id)
        keep_s = FORWARDED_S if forwarded else CLIENTS_S
        self._ends[forwarded].append((self._now + keep_s, request))

    def add_known(self, requests: Iterable[Executed], vv: VersionVector) -> None:
        """Remember those received requests whose versions ``vv`` covers."""
        for request in sorted(requests, key=lambda request: request.first):
            if covers(vv, request.first):
                self.add(request)

    def of(self, versions: Iterable[Version]) -> list[Executed]:
        """Return the requests that made some versions."""
        found = []
        for version in versions if self._indexed else ():
            request = self._indexed.get(version.actor, {}).get(version.counter)
            if request is not None:
                found.append(request)
        return found

    def between(self, base: VersionVector, claim: VersionVector) -> list[Executed]:
        """
        Return the requests whose versions ``claim`` covers and ``base`` does not.

        Also those whose versions were replaced since: to repeat such a request would
        undo what has replaced them.
        """
        found: list[Executed] = []
        writes = 0
        for actor, of_actor in self._indexed.items():
            known, upto = base.get(actor, 0), claim.get(actor, 0)
            if upto <= known:
                continue
            for counter in reversed(of_actor):
                if counter <= known or writes >= SENT_MAX:
                    break
                if counter <= upto:
                    found.append(of_actor[counter])
                    writes += len(found[-1].statuses)
        return found

    def keep(self, vv: VersionVector) -> None:
        """
        Forget the requests that ``vv`` does not cover.

        After a rollback (R6), or when a node has dropped its data (R15): without their
        versions it cannot return a payload that covers them.
        """
        for ends in self._ends:
            for _ in range(len(ends)):
                end = ends.popleft()
                if covers(vv, end[1].first):
                    ends.append(end)
                    self._by_id.setdefault(end[1].id, end[1])
                else:
                    self._drop(end[1])

    def forget(self, now: float) -> None:
        """:param now: monotonic seconds; new requests are kept from now on."""
        self._now = now
        for ends in self._ends:
            while ends and (ends[0][0] <= now or len(ends) > REQUESTS_MAX):
                self._drop(ends.popleft()[1])

    def _drop(self, request: Executed) -> None:
        if self._by_id.get(request.id) is request:
            del self._by_id[request.id]
        actor, counter = request.first
        of_actor = self._indexed.get(actor, {})
        if of_actor.get(counter) is request:
            del of_actor[counter]
            if not of_actor:
                del self._indexed[actor]
