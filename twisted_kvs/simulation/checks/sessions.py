"""
Simulated client sessions, and the checks of causal consistency for reads and lists.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import reduce
from itertools import filterfalse
from typing import TypeAlias

import msgspec

from twisted_kvs.core.causality import Dot, VersionVector, actor_name, leq, meet
from twisted_kvs.core.messages.requests import Operation, RequestOptions
from twisted_kvs.core.messages.requests import Write as RequestedWrite
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload, before
from twisted_kvs.core.versions import Version, visible
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.model.oracle import Write, covered, joined, shown_of
from twisted_kvs.simulation.violation import Violation, checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.web.api import Answer
from twisted_kvs.web.kinds import show

from .facts import Facts
from .lost_writes import LostWriteChecks

Fields: TypeAlias = dict[str, msgspec.Raw]
"""The JSON fields that an answer has for one key; empty if the key has no value."""


@dataclass(slots=True)
class Session:
    """
    A simulated HTTP client's session: its causal payload, and all that it has seen.
    """

    payload: Payload = EMPTY_PAYLOAD
    token: str = ""
    """The causal payload as the client has received it: encoded, and with retired
    actors abbreviated (R20)."""
    groups: int = 1
    """The number of groups (shards) of the machine that has issued the causal payload
    of this client session."""
    knows: VersionVector = field(default_factory=dict)
    """A vector of all writes that the client has made or read, with their causal
    pasts."""
    etags: dict[str, str] = field(default_factory=dict)
    """The ETag of each key, as the client has last read it."""
    asking: Asking | None = None
    repeatable: tuple[Operation, tuple[RequestedWrite, ...], RequestOptions] | None = (
        None
    )
    """The client's last write request with a request id, which it may send again."""


@dataclass(slots=True, eq=False)
class Asking:
    """
    An HTTP request of a simulated client that awaits its answer, with what checkers
    need.
    """

    session: Session
    process: Process
    operation: Operation
    writes: tuple[RequestedWrite, ...]
    options: RequestOptions
    sent: float
    since: float
    """The time from which the client's wait for the answer is measured: when the
    request was sent, plus the time for which its node was suspended since."""
    given: Payload
    token: str
    """The causal payload of the request, encoded as the client sends it."""
    had: VersionVector
    """The durable version vector of the node when the request arrived."""
    may_be_stale: Cause | Event | None
    """The fault that allows the answer to be marked as stale; None if it must be
    fresh."""
    forwards: int | None
    """The number of requests that the node had forwarded when this request arrived;
    None if it forwards this request, too.  If the number is unchanged at the answer,
    the node has answered by itself."""

    @property
    def node(self) -> Node:
        return self.process.node

    @property
    def key(self) -> str:
        """
        The key of the request, or the first key of a batch; empty for a list request.
        """
        return self.writes[0].key if self.writes else ""


class ReadChecks:
    """
    Checks that reads and lists keep the session guarantees and their staleness limits.
    """

    def __init__(
        self,
        facts: Facts,
        *,
        on_disk: Callable[[Dot], bool],
        given_up: LostWriteChecks,
    ) -> None:
        """
        Check reads against the writes that the oracle has recorded.

        :param on_disk: returns whether a write is durable.
        """
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._events = facts.events
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._on_disk = on_disk
        self._given_up = given_up
        self.lost: set[Dot] = set()
        """Writes that were only on disks that are gone."""
        self.forgotten: set[Dot] = set()
        """Acknowledged writes that were once missing at the node that had made them."""
        self.values: dict[bytes, list[Dot]] = {}
        """The dots of the writes of each value: several if a client has retried."""
        self.tokens: dict[Dot, Payload] = {}
        """For each acknowledged write, the causal payload that its client got."""
        self.acknowledged: dict[Dot, float] = {}
        """When each write was acknowledged."""

    def check(self, asking: Asking, answer: Answer, *, stale: bool) -> None:
        """
        Check the answer to a read or a list, and add what it shows to the client's
        session.
        """
        session = asking.session
        found = self._found(asking, answer)
        merged = {key: found[key] for key in found if key in self._oracle.merging}
        shown = {
            key: self._writes(fields, session.payload) if fields else []
            for key, fields in found.items()
            if key not in merged
        }
        joins = [self._joined(asking, *one, stale=stale) for one in merged.items()]
        for dots in shown.values():
            wrote = self.tokens.get(dots[0]) if len(dots) == 1 else None
            with checking("sessions"):
                later = wrote is None or wrote == session.payload
                assert later or (wrote and before(wrote, session.payload)), (
                    "a read's payload must not be before that of the write it shows"
                )
        if self._answers_itself(asking):
            self._check_siblings(asking, found)
        sure = {key: dots for key, dots in shown.items() if self._is_one_write(dots)}
        if asking.options.max_staleness_s is not None:
            late_s = float(dict(answer.headers)["KVS-Staleness"])
            self._check_recent(asking, sure, late_s)
        for key in found:
            twice = Event.REPEATED_REQUEST if key in shown and key not in sure else None
            self._verdicts.judges("sessions", asking.may_be_stale if stale else twice)
        if stale:
            return
        if asking.operation is Operation.DELETE:
            self._check_nothing_left(asking)
        # All keys of a list are shown at one moment.
        knows = joined(session.knows, *joins, *map(self._common_past, sure.values()))
        with checking("sessions"):
            for key, dots in sure.items():
                self._demand_one(key, knows, dots)
        session.knows = knows

    def _is_one_write(self, dots: Sequence[Dot]) -> bool:
        """
        Return whether a shown value stems from at most one write, TTL changes aside.
        """
        return len(set(dots) - self._oracle.renewals) < 2

    def _common_past(self, dots: Sequence[Dot]) -> VersionVector:
        """
        Return the vector that a client certainly knows if it was shown one of these
        writes.
        """
        pasts: list[VersionVector] = [self._oracle.upto([dot]) for dot in dots]
        return reduce(meet, pasts) if pasts else {}

    def _demand_one(self, key: str, knows: VersionVector, dots: Sequence[Dot]) -> None:
        """
        Check that a client which knows ``knows`` may be shown one of ``dots``, or no
        value if there are none.
        """
        for dot in dots[:-1]:
            with suppress(AssertionError):
                self._oracle.demand_shown(key, knows, dot)
                return
        self._oracle.demand_shown(key, knows, dots[-1] if dots else None)

    def _answers_itself(self, asking: Asking) -> bool:
        """
        Return whether the asked node has answered a read itself, without forwarding it.
        """
        return asking.forwards == self._cluster.network.forwards[asking.node.me]

    def _check_nothing_left(self, asking: Asking) -> None:
        """Check that a delete which has found nothing leaves no value (R9)."""
        # Any replica may have answered, and each has its own cuts (R28).
        cuts = self._given_up.cuts_since(asking.sent)
        found = self._oracle.live_under(asking.key, asking.session.payload.vector, cuts)
        left = [shown_of(live) for live in found]
        if all(left):
            raise Violation(
                "sessions", f"a delete has found nothing, and leaves {left[0]}"
            )

    def _check_siblings(self, asking: Asking, keys: Mapping[str, object]) -> None:
        """Check that a read's payload covers all siblings, not only the winner (H3)."""
        known, payload = asking.node.replica.durable.vv, asking.session.payload
        if asking.operation is Operation.KEYS and self._timeline.now > asking.sent:
            # A page may be listed first, and then wait for writes that it depends on.
            known = asking.had
        with checking("sessions"):
            for write in (w for key in keys for w in self._oracle.live(key, known)):
                # The node may lack the copy of a write that was given up (R28).
                copied = write.dot in self._oracle.given_up
                assert copied or covered(write, payload.vector), (
                    f"the payload of a read at {asking.node.me} lacks {write}"
                )

    def _check_recent(
        self, asking: Asking, shown: Mapping[str, Sequence[Dot]], late_s: float
    ) -> None:
        """
        Check that an answer is not more stale than its ``KVS-Staleness`` says (R25).

        Only writes of members count, unless these have lost them with their disks.  Nor
        does any write count of two processes under one name: a node that asks one of
        them has not asked the other.
        """
        self._events["read with a limit"] += 1
        until = self._earliest(asking, self._cluster.clock.seconds() - late_s)
        alone = self._timeline.find(
            (Cause.NOT_ADDED,), since=asking.sent, node=asking.node.me
        )
        excuses = {
            dot: alone or self._unasked(dot, until)
            for dot, at in self.acknowledged.items()
            if at < until
        }
        due = [dict([dot]) for dot, excuse in excuses.items() if excuse is None]
        for key in shown:
            # An answer is most likely to miss the last write.
            writes = [w for w in self._oracle.by_key.get(key, ()) if w.dot in excuses]
            self._verdicts.judges(
                "staleness: limit", excuses[writes[-1].dot] if writes else None
            )
        with checking("staleness"):
            for key, dots in shown.items():
                self._demand_one(key, joined(*due), dots)

    def _unasked(self, dot: Dot, until: float) -> Cause | Event | None:
        """
        Return the excuse for a node lacking a write although it has asked all members
        since ``until``.
        """
        if dot in self.forgotten or not self._on_disk(dot):
            return Event.LOST_WRITE
        name = actor_name(dot[0])
        if self._timeline.has_happened(Cause.NOT_ADDED, name):
            views = (process.node.members.view for process in self._cluster.processes)
            if not all(name in view.members for view in views):
                return Cause.NOT_ADDED
        return self._timeline.find((Cause.TWIN, Cause.REMOVED), since=until, node=name)

    def _earliest(self, asking: Asking, said: float) -> float:
        """
        Return the earliest true time that ``said`` can mean, the time up to which an
        answer claims to be fresh.  It is earlier by the pauses of virtual machines that
        the nodes' clocks do not show.

        These are the clocks of the asked node, and of one replica if it has forwarded.
        """
        processes = self._cluster.processes
        for process in processes:
            if process.node is asking.node:
                said -= self._hidden_s(process, said)
        if self._answers_itself(asking):
            return said
        others = [process for process in processes if process.node is not asking.node]
        return said - max((self._hidden_s(one, said) for one in others), default=0.0)

    def _hidden_s(self, process: Process, since: float) -> float:
        """
        Return the seconds of a virtual machine's pause that neither the monotonic clock
        nor the wall clock of its process shows (R25).

        A wall clock that was set back hides as much of a pause of its machine.
        """
        stood_s = process.clock.stood_s(since)
        steps = self._cluster.set_back.get(process.name, ())
        return min(stood_s, sum(by_s for at, by_s in steps if at >= since - stood_s))

    def _found(self, asking: Asking, answer: Answer) -> dict[str, Fields]:
        """Return what an answer says of each key that was asked for."""
        fields = msgspec.json.decode(answer.body, type=Fields)
        if asking.operation is not Operation.KEYS:
            assert answer.status in {200, 404}, answer
            return {asking.key: fields if answer.status == 200 else {}}
        found = {
            msgspec.json.decode(one["key"], type=str): one
            for one in msgspec.json.decode(fields["keys"], type=list[Fields])
        }
        first = asking.options.selection.after
        own = filterfalse(asking.process.foreign.__contains__, self._oracle.by_key)
        keys = [key for key in own if key > first]
        if msgspec.json.decode(fields["next"]) is not None:
            assert len(found) == asking.options.selection.limit, answer
            keys = [key for key in keys if key <= max(found)]
        assert list(found) == sorted(found.keys() & set(keys)), answer
        self._events["listed"] += 1
        return {key: found.get(key, {}) for key in keys}

    def _joined(
        self, asking: Asking, key: str, fields: Fields, *, stale: bool
    ) -> VersionVector:
        """
        Check what an answer shows of a CRDT, and return the writes its client knows
        from it.

        The answer must show the merge of just the siblings that the payload covers; so
        it has all that the session knows.  ``crdts.py`` checks that the merge is right.
        """
        named = asking.session.payload.vector
        if fields:
            self._check_named(self._oracle.by_key[key], fields, asking.session.payload)
        if stale:
            return {}
        # Any replica may have answered, and each has its own cuts (R28).
        cuts = self._given_up.cuts_since(asking.sent)
        lives = list(self._oracle.live_under(key, named, cuts))
        fitting = [live for live in lives if self._is_join(fields, live)]
        if not fitting:
            shown = bytes(fields["value"]).decode() if fields else "no value"
            raise Violation("sessions", f"{key} shows {shown}, not that of {lives[0]}")
        self._events["join listed"] += len(fitting[0]) > 1
        pasts = [self._oracle.upto(write.dot for write in live) for live in fitting]
        return reduce(meet, pasts) if fields else {}

    def _is_join(self, fields: Fields, live: Sequence[Write]) -> bool:
        """
        Return whether merging these siblings may give an answer's fields, by any node's
        clock.
        """
        siblings = tuple(
            Version(*w.dot, w.key, w.value, w.ts, dict(w.past), w.expires, w.evicted)
            for w in live
        )
        if not fields:
            return visible(siblings, wall_us=self._oracle.latest_us()) is None
        won = visible(siblings)
        return bool(won and show(won.value or b"").value == bytes(fields["value"]))

    def _writes(self, fields: Fields, payload: Payload) -> list[Dot]:
        """
        Return the writes that a plain value may come from.

        There are several after a retry or a renewal.
        """
        writes = [self._oracle.writes[d] for d in self.values[bytes(fields["value"])]]
        return self._check_named(writes, fields, payload)

    def _check_named(
        self, writes: Iterable[Write], fields: Fields, payload: Payload
    ) -> list[Dot]:
        """
        Return the dots of the writes that have the shown timestamp and that the payload
        covers; check that one of them is on a disk, or lost.
        """
        stamp = msgspec.json.decode(fields["timestamp"], type=str)
        dots = [write.dot for write in writes if stamp_of(write.ts) == stamp]
        with checking("sessions"):
            assert dots, f"no write of {bytes(fields['value'])!r} has timestamp {stamp}"
            named = [d for d in dots if leq(self._oracle.upto([d]), payload.vector)]
            assert named, "a payload must name what was shown"
        with checking("durability"):
            assert any(self._on_disk(d) or d in self.lost for d in named), (
                f"{named} is shown but on no disk"
            )
        return named


def stamp_of(ts: int) -> str:
    """Return a timestamp in the form that clients see."""
    return f"{ts // 1_000_000}.{ts % 1_000_000:06d}"
