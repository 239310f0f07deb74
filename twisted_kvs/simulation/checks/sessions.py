"""
Checks that an HTTP client reads its own writes, and never sees an older state again.

* An answer without ``KVS-Stale`` shows each write that the client has made or seen, or
  a write that replaces or beats it.
* The causal payload of an answer covers the writes that the answer shows.
* An answer is no more stale than its ``KVS-Staleness`` says.

A ``Session`` records what one client knows.  ``ReadChecks`` judges its reads and lists.

Rules: R9, delete; R20, retired actors; R25, staleness.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import reduce
from heapq import nlargest
from itertools import filterfalse
from typing import TypeAlias

import msgspec

from twisted_kvs.core.causality import Dot, VersionVector, actor_name, leq, meet
from twisted_kvs.core.crdt.field_ttls import expiries_of
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.messages.requests import Write as RequestedWrite
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload, before
from twisted_kvs.core.queries.listing import PAGE_BYTES_MAX
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import content_view, is_binary
from twisted_kvs.core.versions import visible
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.promises import (
    LARGE_READ_S,
    NO_ANSWER,
    SECOND_FETCH_S,
)
from twisted_kvs.simulation.model.oracle import Write, after, covered, joined
from twisted_kvs.simulation.violation import Violation, checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.web.api import Answer
from twisted_kvs.web.messages.kinds import show

from .facts import Facts
from .pages import PageChecks, versions_of, without_expired

_json = msgspec.json.decode
Fields: TypeAlias = dict[str, msgspec.Raw]
"""The JSON fields of one key in an answer; empty if the key has no value."""


@dataclass(slots=True)
class Session:
    """An HTTP client's causal payload, and all that it has seen."""

    payload: Payload = EMPTY_PAYLOAD
    payload_text: str = ""
    """The causal payload as received: encoded, with retired actors abbreviated."""
    groups: int = 1
    """The number of groups of the machine that has issued the payload."""
    knows: VersionVector = field(default_factory=dict)
    """All writes that the client has made or read, with their pasts."""
    etags: dict[str, str] = field(default_factory=dict)
    """The ETag of each key as it was last read."""
    request: OpenRequest | None = None
    last_write: tuple[Operation, tuple[RequestedWrite, ...], RequestOptions] | None = (
        None
    )
    """The client's last write request with a request id, which it may send again."""


@dataclass(slots=True, eq=False)
class OpenRequest:
    """An HTTP request that awaits its answer."""

    session: Session
    process: Process
    operation: Operation
    writes: tuple[RequestedWrite, ...]
    options: RequestOptions
    sent: float
    since: float
    """When its time limit began: ``sent``, plus the later pauses of its node."""
    given: Payload
    payload_text: str
    """``given``, encoded."""
    had: VersionVector
    """The writes that the asked node had on disk when the request arrived."""
    may_be_stale: Cause | None
    """The fault, if any, that allows the answer to have ``KVS-Stale``."""
    forwards: int | None
    """The node's count of forwarded requests when this read arrived; it stays the same
    if the node answers by itself.  None if the node is expected to forward, or
    writes."""

    @property
    def node(self) -> Node:
        return self.process.node

    @property
    def key(self) -> str:
        """The key, or the first one of a batch; empty for a list of keys."""
        return self.writes[0].key if self.writes else ""


class ReadChecks:
    """Checks that reads and lists keep the session guarantees and staleness limits."""

    def __init__(
        self, facts: Facts, on_disk: Callable[[Dot], bool], pages: PageChecks
    ) -> None:
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._events = facts.events
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._on_disk, self._pages = on_disk, pages
        self.values: dict[bytes, list[Dot]] = {}
        """The writes of each value; several after a retry or a renewal."""
        self.payloads: dict[Dot, Payload] = {}
        """For each acknowledged write: a payload of just its dot and its past.  A read
        that shows the write must not have an earlier payload."""
        self.acknowledged: dict[Dot, float] = {}
        """When each write was acknowledged, to check how stale later reads are."""
        self._second_try_at: dict[tuple[int, Operation, str], float] = {}
        """By boot id, operation and key: when a process last asked a replica for a
        large result."""

    def on_send(self, boot_id: int, message: object) -> None:
        """Record the second try of a read, which asks for a large result."""
        if isinstance(message, Forward) and message.options.patient:
            key = message.writes[0].key if message.writes else ""
            self._second_try_at[boot_id, message.operation, key] = self._timeline.now

    def is_large(self, request: OpenRequest) -> bool:
        """
        Return whether a read's node has asked a replica for a large result, and the
        values that the read could return are large enough for such a result.
        """
        read = request.process.boot_id, request.operation, request.key
        asked_at = self._second_try_at.get(read)
        if not request.operation.reads or asked_at is None or asked_at < request.sent:
            return False
        if request.operation is not Operation.KEYS:
            return self._bytes_max(request.key) > LARGE_BYTES
        sizes = map(self._bytes_max, self._listable(request))
        return sum(nlargest(request.options.read.selection.limit, sizes)) > LARGE_BYTES

    def extra_s(self, request: OpenRequest) -> float:
        """Return the time that faults add to the limit of a large read; else 0."""
        if not self.is_large(request):
            return 0.0
        if self._timeline.find(NO_ANSWER, since=request.sent):
            return LARGE_READ_S
        # The second try may wait for missing writes, as the first one has.
        return SECOND_FETCH_S if request.may_be_stale else 0.0

    def _bytes_max(self, key: str) -> int:
        """
        Return the largest size that a read may find for a key: that of its largest
        write.  A CRDT joins one write of each actor, for the key and each of its pages.
        """
        is_joined = key in self._oracle.crdt_keys
        sizes: dict[object, int] = {}
        for row in key, *self._pages.rows.get(key, ()):
            for write in self._oracle.by_key.get(row, ()):
                part = (row, write.actor) if is_joined else row
                sizes[part] = max(sizes.get(part, 0), len(write.value or b""))
        return sum(sizes.values())

    def _listable(self, request: OpenRequest) -> list[str]:
        """Return the keys that a listing may show, whatever its page size."""
        first = request.options.read.selection.after
        own = filterfalse(request.process.foreign.__contains__, self._oracle.by_key)
        return [key for key in own if key > first and not is_internal(key)]

    def check(self, request: OpenRequest, answer: Answer, *, stale: bool) -> None:
        """Check an answer, and add what it shows to what the client knows."""
        session = request.session
        found = self._fields_by_key(request, answer)
        crdts = {key: found[key] for key in found if key in self._oracle.crdt_keys}
        shown = {
            key: self._writes(key, fields, session.payload) if fields else []
            for key, fields in found.items()
            if key not in crdts
        }
        joins = [self._check_join(request, *one, stale=stale) for one in crdts.items()]
        for dots in shown.values():
            wrote = self.payloads.get(dots[0]) if len(dots) == 1 else None
            with checking("sessions"):
                later = wrote is None or wrote == session.payload
                assert later or (wrote and before(wrote, session.payload)), (
                    "a read's payload must not be before that of the write it shows"
                )
        if self._answers_itself(request):
            self._check_siblings(request, found)
        unambiguous = {
            key: dots for key, dots in shown.items() if self._is_one_write(dots)
        }
        if request.options.max_staleness_s is not None:
            late_s = float(dict(answer.headers)["KVS-Staleness"])
            self._check_recent(request, unambiguous, late_s)
        for key in found:
            why = (
                Event.REPEATED_REQUEST
                if key in shown and key not in unambiguous
                else None
            )
            self._verdicts.judges("sessions", request.may_be_stale if stale else why)
        if stale:
            return
        if request.operation is Operation.DELETE:
            self._check_nothing_left(request)
        # All keys of a list are shown at one moment.
        knows = joined(
            session.knows, *joins, *map(self._common_past, unambiguous.values())
        )
        with checking("sessions"):
            for key, dots in unambiguous.items():
                self._demand_any(key, knows, dots)
        session.knows = knows

    def _is_one_write(self, dots: Sequence[Dot]) -> bool:
        """Return whether at most one request of a client has written a value."""
        return len(set(dots) - self._oracle.renewals - self._oracle.second_tries) < 2

    def _common_past(self, dots: Sequence[Dot]) -> VersionVector:
        """Return what a client certainly knows after reading any of these writes."""
        pasts: list[VersionVector] = [self._oracle.upto([dot]) for dot in dots]
        return reduce(meet, pasts) if pasts else {}

    def _demand_any(self, key: str, knows: VersionVector, dots: Sequence[Dot]) -> None:
        """Check that a read may show one of ``dots``, or no value if there are none."""
        for dot in dots[:-1]:
            with suppress(AssertionError):
                self._oracle.demand_shown(key, knows, dot)
                return
        self._oracle.demand_shown(key, knows, dots[-1] if dots else None)

    def _answers_itself(self, request: OpenRequest) -> bool:
        """Return whether the asked node has answered a read without forwarding it."""
        return request.forwards == self._cluster.network.forwards[request.node.me]

    def _check_nothing_left(self, request: OpenRequest) -> None:
        """
        Check that a delete gets 404 only if the writes that its payload covers give the
        key no value.
        """
        oracle = self._oracle
        left = oracle.winner(request.key, request.session.payload.vector)
        # Allow an expired value that a bulk seal (one tombstone of compaction for many
        # keys) has replaced: payloads do not name such seals.
        seals = [
            w for w in oracle.by_key.get(request.key, ()) if w.dot in oracle.unstored
        ]
        if left and not (oracle.may_hide(left) and any(after(w, left) for w in seals)):
            raise Violation(
                "sessions", f"a delete has found nothing, and leaves {left}"
            )

    def _check_siblings(self, request: OpenRequest, keys: Mapping[str, object]) -> None:
        """
        Check that a read's payload covers all siblings that its node has.

        If it covered only the winner, the client's next write would not replace the
        losers, and one of them could be shown again.
        """
        known, payload = request.node.replica.durable.vv, request.session.payload
        if request.operation is Operation.KEYS and self._timeline.now > request.sent:
            # Use the earlier vector: a listing may be read first, and then wait for
            # writes that it depends on.
            known = request.had
        with checking("sessions"):
            for write in (w for key in keys for w in self._oracle.named(key, known)):
                assert covered(write, payload.vector), (
                    f"the payload of a read at {request.node.me} lacks {write}"
                )

    def _check_recent(
        self, request: OpenRequest, shown: Mapping[str, Sequence[Dot]], late_s: float
    ) -> None:
        """
        Check that an answer is not more stale than its ``KVS-Staleness`` says.

        A write is required only if its node is still a member, and still has its disk.
        """
        self._events["read with a limit"] += 1
        until = self._earliest(request, self._cluster.clock.seconds() - late_s)
        not_added = self._timeline.find(
            (Cause.NOT_ADDED,), since=request.sent, node=request.node.me
        )
        excuses = {
            dot: not_added or self._why_missed(dot, until)
            for dot, at in self.acknowledged.items()
            if at < until
        }
        required = [dict([dot]) for dot, excuse in excuses.items() if excuse is None]
        for key in shown:
            # An answer is most likely to miss the last write.
            writes = [w for w in self._oracle.by_key.get(key, ()) if w.dot in excuses]
            self._verdicts.judges(
                "staleness: limit", excuses[writes[-1].dot] if writes else None
            )
        with checking("staleness"):
            for key, dots in shown.items():
                self._demand_any(key, joined(*required), dots)

    def _why_missed(self, dot: Dot, until: float) -> Cause | None:
        """
        Return why a node may lack a write although it has asked all members since
        ``until``: the write's node may have passed it on only after that.
        """
        causes = Cause.LOST_DISK, Cause.REMOVED
        return self._timeline.find(causes, since=until, node=actor_name(dot[0]))

    def _earliest(self, request: OpenRequest, claimed_at: float) -> float:
        """
        Return the earliest true time that an answer's claim of freshness can mean.

        Clocks do not show pauses of virtual machines.  So subtract the pauses of the
        asked node, and those of one replica if the read was forwarded.
        """
        processes = self._cluster.processes
        for process in processes:
            if process.node is request.node:
                claimed_at -= self._unnoticed_pause_s(process, claimed_at)
        if self._answers_itself(request):
            return claimed_at
        others = [process for process in processes if process.node is not request.node]
        return claimed_at - max(
            (self._unnoticed_pause_s(other, claimed_at) for other in others),
            default=0.0,
        )

    def _unnoticed_pause_s(self, process: Process, since: float) -> float:
        """
        Return the seconds of a virtual machine's pause that neither the monotonic clock
        nor the wall clock of its process shows.

        A wall clock that was set back by n seconds hides n seconds of a pause.
        """
        frozen_s = process.clock.frozen_s(since)
        steps = self._cluster.set_back.get(process.name, ())
        return min(frozen_s, sum(by_s for at, by_s in steps if at >= since - frozen_s))

    def _fields_by_key(self, request: OpenRequest, answer: Answer) -> dict[str, Fields]:
        """Return the fields of each key that an answer lists, or should list."""
        fields = msgspec.json.decode(answer.body, type=Fields)
        if request.operation is not Operation.KEYS:
            assert answer.status in {200, 404}, answer
            return {request.key: fields if answer.status == 200 else {}}
        found = {
            msgspec.json.decode(entry["key"], type=str): entry
            for entry in msgspec.json.decode(fields["keys"], type=list[Fields])
        }
        keys = self._listable(request)
        if msgspec.json.decode(fields["next"]) is not None:
            # Only the values of links can fill a page; base64 does not double them.
            may_be_full = 2 * sum(map(self._bytes_max, keys)) > PAGE_BYTES_MAX
            limit = request.options.read.selection.limit
            assert len(found) == limit or (found and may_be_full), answer
            keys = [key for key in keys if key <= max(found)]
        assert list(found) == sorted(found.keys() & set(keys)), answer
        self._events["listed"] += 1
        return {key: found.get(key, {}) for key in keys}

    def _check_join(
        self, request: OpenRequest, key: str, fields: Fields, *, stale: bool
    ) -> VersionVector:
        """
        Check the value of a CRDT in an answer; return what the client knows from it.

        It must be the join of just the siblings that the payload covers; so it has all
        that the session knows.  ``crdts.py`` checks that the join is right.
        """
        vector = request.session.payload.vector
        if fields:
            self._check_shown(self._oracle.by_key[key], fields, request.session.payload)
        if stale:
            return {}
        live = self._oracle.live(key, vector)
        if not self._is_join(fields, live, vector, request.sent):
            shown = bytes(fields["value"]).decode() if fields else "no value"
            raise Violation("sessions", f"{key} shows {shown}, not that of {live}")
        self._events["join listed"] += len(live) > 1
        return self._oracle.upto(write.dot for write in live) if fields else {}

    def _is_join(
        self, fields: Fields, live: Sequence[Write], vector: VersionVector, sent: float
    ) -> bool:
        """
        Return whether ``fields`` show the join of ``live``.  No value also fits if the
        CRDT has expired by any node's clock.  A hash must lack the fields that had
        expired by all clocks when the request was ``sent``.
        """
        wall_us = 0 if fields else self._oracle.expired_us()
        winner = visible(versions_of(live), wall_us=wall_us)
        value = self._pages.whole(winner, self._pages.at(vector))
        first, last = self._cluster_time(sent), self._oracle.expired_us()
        times = [at for at in expiries_of(value or b"").values() if first < at <= last]
        return any(
            self._shows(fields, without_expired(value, at)) for at in (first, *times)
        )

    def _cluster_time(self, since: float) -> int:
        """Return a time that no wall clock has been behind since a moment."""
        cluster = self._cluster
        passed_s = cluster.clock.seconds() - since + 0.002
        wall_us = min(cluster.wall_us(process.name) for process in cluster.processes)
        is_wrong = self._timeline.find((Cause.WRONG_CLOCK,), since=0.0)
        was_paused = any(process.clock.behind_s for process in cluster.processes)
        return 0 if is_wrong or was_paused else wall_us - int(passed_s * 1e6)

    def _shows(self, fields: Fields, value: bytes | None) -> bool:
        if not (fields and value):
            return not (fields or value)
        shown, _, length, *_, is_part = show(value)
        if is_part or not {"value", "base64"} & fields.keys():
            # A listing has only the length of a large value.
            return (
                is_part and "value" not in fields and _json(fields["length"]) == length
            )
        if is_binary(shown):
            return _json(fields["base64"], type=bytes) == content_view(shown)
        return bool(_json(shown) == _json(fields["value"]))

    def _writes(self, key: str, fields: Fields, payload: Payload) -> list[Dot]:
        """Return the dots of the writes from which a plain value may come."""
        oracle = self._oracle
        if "value" in fields:
            writes = [oracle.writes[d] for d in self.values[bytes(fields["value"])]]
        else:  # The clients of links also write binary values, and large ones.
            writes = [w for w in oracle.by_key[key] if self._shows(fields, w.value)]
        return self._check_shown(writes, fields, payload)

    def _check_shown(
        self, writes: Iterable[Write], fields: Fields, payload: Payload
    ) -> list[Dot]:
        """
        Return the dots of the writes that have the shown timestamp and that the payload
        covers.  Check that one of them is on a disk.
        """
        text = msgspec.json.decode(fields["timestamp"], type=str)
        dots = [write.dot for write in writes if stamp_of(write.ts) == text]
        with checking("sessions"):
            assert dots, f"no write of the value in {fields} has timestamp {text}"
            known = [d for d in dots if leq(self._oracle.upto([d]), payload.vector)]
            assert known, "a payload must name what was shown"
        with checking("durability"):
            assert any(map(self._on_disk, known)), f"{known} is shown but on no disk"
        return known


def stamp_of(ts: int) -> str:
    """Format a write's timestamp as HTTP answers show it: seconds with six decimals."""
    return f"{ts // 1_000_000}.{ts % 1_000_000:06d}"
