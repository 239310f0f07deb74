"""
Deduplication of retries: remembers executed write requests by their id.

A retry may reach another replica than the first try did, as after a failover.  If that
replica executed it again, it could undo a later write.  So a node learns of a request
by executing it, or together with its writes, which a peer pushes or the node pulls.  It
stores a request with a client's id in the same commit as its writes.  It forgets the
ids of forwarding nodes when its process ends.

A node also indexes a request by the dot (the id) of its first write, unless it has only
forwarded the request.  Invariant: the node has the versions of each request in this
index, or versions that replaced them.  Only these requests are sent to peers.

Rules: R6, knowledge, applied and durable; R15, roles; R22, repeated requests.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec

from twisted_kvs.core.causality import EMPTY, Actor, VersionVector, covers, join
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.replica.state import StoredRequests
from twisted_kvs.core.versions import Version

CLIENTS_S = 120.0
"""How long a request with a client's ``Idempotency-Key`` is remembered."""
FORWARDED_S = 8.0
"""How long a request is remembered if the forwarding node made its id.  That node
retries after a failover, which takes more than three seconds."""
REQUESTS_MAX = 100_000
"""Limit for remembered requests, separately for ids of clients and of forwarding nodes;
the oldest are forgotten."""
_CLOCK_SLACK_S = 1.0
"""Stored records stay this much longer: the wall clock and the monotonic one drift."""
SENT_MAX = 10_000
"""Limit for the records of executed requests that one delta carries, counted in writes;
1 to 2 MB.  The newest requests are sent."""
KEPT_BYTES_MAX = 256
"""The reply of a step up to this size is remembered as long as its request.  A longer
reply may be forgotten sooner."""
LONG_BYTES_MAX = 256 * 1024
"""Limit for the remembered replies of one request that exceed ``KEPT_BYTES_MAX``."""
ALL_LONG_BYTES_MAX = 2**20
"""Limit for all remembered replies that exceed ``KEPT_BYTES_MAX``, and so for such
replies in one message.  The newest are kept: a failover repeats only the last requests
of the old primary."""


def shortened(replies: list[bytes], long_bytes_max: int = 0) -> list[bytes]:
    """
    Return the replies, with long ones replaced by empty bytes.  A reply above
    ``KEPT_BYTES_MAX`` stays only while such replies fit into ``long_bytes_max``.
    """
    kept = []
    for reply in replies:
        if len(reply) > KEPT_BYTES_MAX:
            reply = reply if len(reply) <= long_bytes_max else b""
            long_bytes_max -= len(reply)
        kept.append(reply)
    return kept


def forwarding_id(boot_id: int, number: int) -> str:
    """
    Return an idempotency id for a request that a node forwards.  It begins with a
    space, so no client can send it.
    """
    return f" {boot_id:x}.{number}"


def split_forwarding_id(request_id: str) -> tuple[int, int, int]:
    """
    Return the boot id and the number in the id of a forwarding node, and the index of
    the first step, which is 0 unless the request is a follow-up.

    >>> split_forwarding_id(forwarding_id(255, 7) + "+2+0")
    (255, 7, 2)
    """
    name, index = f"{request_id}+0".split("+")[:2]
    boot_id, number = name.split(".")
    return int(boot_id, 16), int(number), int(index)


def is_forwarding_id(request_id: str) -> bool:
    """
    Return whether an idempotency id was made by a forwarding node, not by a client.
    Such an id is never used for two different requests.
    """
    return request_id.startswith(" ")


def is_follow_up(request_id: str) -> bool:
    """Return whether an id names the remaining steps of an earlier request."""
    return "+" in request_id and is_forwarding_id(request_id)


_decode_requests = msgspec.msgpack.Decoder(list[Executed]).decode


class ExecutedRequests:
    """The recently executed requests that one node knows, by id and by first dot."""

    def __init__(self, on_change: Callable[[], None] = lambda: None) -> None:
        """:param on_change: called when ``to_store`` has something for a commit."""
        self._on_change = on_change
        self._now, self._wall_us = 0.0, 0
        self._unstored: list[Executed] | None = None
        """The records for the next commit; None if it changes no stored ones."""
        self._by_id: dict[str, Executed] = {}
        self._indexed: dict[Actor, dict[int, Executed]] = {}
        """The indexed requests by actor and first counter, in ascending order."""
        self._deadlines: tuple[deque[tuple[float, Executed]], ...] = deque(), deque()
        """Two queues of (time to forget, request): one for ids of clients, one for ids
        of forwarding nodes."""
        self._long_replies: deque[tuple[int, list[bytes]]] = deque()
        """The size and the replies of each request with a reply above
        ``KEPT_BYTES_MAX``; the oldest first."""
        self._long_bytes = 0
        self.elsewhere: VersionVector = EMPTY
        """Covers the writes of the requests that other nodes have executed for this
        node; goes into the causal payload when this node answers a retry."""

    def __len__(self) -> int:
        return len(self._by_id)

    def find(self, request_id: str) -> Executed | None:
        return self._by_id.get(request_id)

    def forwarded(self, prefix: str) -> list[Executed]:
        """Search all executions for those whose forwarding id has a prefix."""
        return [one for _, one in self._deadlines[True] if one.id.startswith(prefix)]

    def add_forwarded(self, request: Executed, vector: VersionVector) -> None:
        """
        Remember a request that another node has executed for this node.

        :param vector: the vector of the causal payload in the answer.
        """
        self.add(request, indexed=False)
        self.elsewhere = join(self.elsewhere, vector)

    def add(self, request: Executed, *, indexed: bool = True) -> None:
        """
        Remember an executed request.

        If one id was executed twice, ``find`` returns the first execution.  Both are
        sent to peers, which may get the versions of only one.

        :param indexed: False if this node only forwarded it.
        """
        known = self._by_id.get(request.id)
        if known is None:
            known = self._by_id[request.id] = request
            self._schedule_removal(request)
        actor, counter = request.first
        if indexed and counter > next(reversed(self._indexed.get(actor, {})), 0):
            if known.first != request.first:
                known = request
                self._schedule_removal(request)
            self._indexed.setdefault(actor, {})[counter] = known
            if known.digest:
                self._store([known])

    def _store(self, requests: list[Executed]) -> None:
        if self._unstored is None:
            self._unstored = []
        self._unstored += requests
        self._on_change()

    def to_store(self) -> StoredRequests | None:
        """Return what the commit that is being closed stores; None for most commits."""
        requests, self._unstored = self._unstored, None
        if requests is None:
            return None
        kept_from_us = None
        if queue := self._deadlines[False]:
            age_s = CLIENTS_S - (queue[0][0] - self._now) + _CLOCK_SLACK_S
            kept_from_us = max(self._wall_us - int(age_s * 1e6), 0)
        packed = msgspec.msgpack.encode(requests) if requests else b""
        return StoredRequests(packed, self._wall_us, kept_from_us)

    def restore(
        self,
        stored: Iterable[StoredRequests],
        vv: VersionVector,
        *,
        now: float,
        wall_us: int,
    ) -> None:
        """At a start, remember the stored requests for the rest of their time."""
        on_change, self._on_change = self._on_change, lambda: None
        for one in stored:
            self._now = now - max(wall_us - one.wall_us, 0) / 1e6
            with suppress(msgspec.DecodeError):
                self.add_known(_decode_requests(one.packed), vv)
        self._on_change, self._unstored = on_change, None
        self.forget(now, wall_us)

    def _schedule_removal(self, request: Executed) -> None:
        is_forwarded = is_forwarding_id(request.id)
        keep_s = FORWARDED_S if is_forwarded else CLIENTS_S
        self._deadlines[is_forwarded].append((self._now + keep_s, request))
        if request.replies and max(map(len, request.replies)) > KEPT_BYTES_MAX:
            self._track_long_replies(request.replies)

    def _track_long_replies(self, replies: list[bytes]) -> None:
        size = sum(map(len, replies))
        self._long_replies.append((size, replies))
        self._long_bytes += size
        while self._long_bytes > ALL_LONG_BYTES_MAX:
            size, oldest = self._long_replies.popleft()
            self._long_bytes -= size
            oldest[:] = shortened(oldest)

    def add_known(self, requests: Iterable[Executed], vv: VersionVector) -> None:
        """Remember a peer's executed requests whose writes ``vv`` covers."""
        for request in sorted(requests, key=lambda request: request.first):
            if covers(vv, request.first):
                self.add(request)

    def of(self, versions: Iterable[Version]) -> list[Executed]:
        """
        Return the records of the requests that made ``versions``, to push with them.
        """
        requests = []
        for version in versions if self._indexed else ():
            request = self._indexed.get(version.actor, {}).get(version.counter)
            if request is not None:
                requests.append(request)
        return requests

    def between(self, base: VersionVector, claim: VersionVector) -> list[Executed]:
        """
        Return the records of executed requests to send with a delta: those whose writes
        ``claim`` covers and ``base`` does not.

        Requests whose versions were overwritten since are included: executing one again
        would undo the later write.
        """
        requests: list[Executed] = []
        write_count = 0
        for actor, of_actor in self._indexed.items():
            known, upto = base.get(actor, 0), claim.get(actor, 0)
            if upto <= known:
                continue
            for counter in reversed(of_actor):
                if counter <= known or write_count >= SENT_MAX:
                    break
                if counter <= upto:
                    requests.append(of_actor[counter])
                    write_count += len(requests[-1].statuses) + len(
                        requests[-1].list_reads or ()
                    )
        return requests

    def keep(self, vv: VersionVector) -> None:
        """
        Forget the requests whose writes ``vv`` does not cover.

        Call this after a rollback, or when the node has dropped its data.
        Without the versions of a request, the node cannot return a causal payload that
        covers them.
        """
        if self._unstored:
            self._unstored = [one for one in self._unstored if covers(vv, one.first)]
        for queue in self._deadlines:
            for _ in range(len(queue)):
                deadline, request = queue.popleft()
                if covers(vv, request.first):
                    queue.append((deadline, request))
                    self._by_id.setdefault(request.id, request)
                else:
                    self._drop(request)

    def forget(self, now: float, wall_us: int = 0) -> bool:
        """
        Forget the executed requests that are too old, or too many.

        :param now: monotonic seconds; new requests are kept from now on.
        :param wall_us: the wall clock, by which stored records age.
        :returns: whether a commit is needed, to delete the last stored records.
        """
        self._now, self._wall_us = now, wall_us
        had_clients = bool(self._deadlines[False])
        for queue in self._deadlines:
            while queue and (queue[0][0] <= now or len(queue) > REQUESTS_MAX):
                self._drop(queue.popleft()[1])
        # Until then, each commit with a new record has deleted the old ones.
        if is_last := had_clients and not self._deadlines[False]:
            self._store([])
        return is_last

    def _drop(self, request: Executed) -> None:
        if self._by_id.get(request.id) is request:
            del self._by_id[request.id]
        actor, counter = request.first
        of_actor = self._indexed.get(actor, {})
        if of_actor.get(counter) is request:
            del of_actor[counter]
            if not of_actor:
                del self._indexed[actor]
