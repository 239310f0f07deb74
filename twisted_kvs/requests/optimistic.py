"""
Runs steps while the cluster uses protocol version 4, whose replicas run none (R29).

This node reads the keys, runs the steps on its copy, and sends what they write as a
batch.  If the writes depend on what was read, they have that as their condition (R23),
and the steps run again if it fails.  After Kung and Robinson, "On optimistic methods
for concurrency control" (1981).  This module goes when version 4 does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.args import Quota
from twisted_kvs.commands.keyspace import Edit, Stock, not_updated
from twisted_kvs.commands.replies import pack_reply
from twisted_kvs.commands.steps import StepPlan, run_steps
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.databases import is_marked
from twisted_kvs.core.errors import (
    ConditionFailed,
    NotServing,
    Overloaded,
    TooLarge,
    Unanswered,
)
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.requests import (
    KEYS_MAX,
    Needs,
    Operation,
    RequestOptions,
    Selection,
    Write,
)
from twisted_kvs.core.results import (
    Changed,
    Entry,
    Listed,
    Read,
    Rejected,
    Replied,
    Result,
)
from twisted_kvs.core.versions import Antichain, Version

from .reads import ReadRequests
from .writes import WriteRequests

_Looking = Deferred[Result]


class _Unread(Exception):
    """A step looks at a key, so the keys must be read first."""


class OptimisticSteps:
    """Reads, runs steps, and writes on a condition."""

    def __init__(
        self, runtime: Runtime, *, reads: ReadRequests, writes: WriteRequests
    ) -> None:
        self._runtime = runtime
        self._reads = reads
        self._writes = writes

    async def run(
        self,
        plans: Sequence[StepPlan],
        payload: Payload,
        staleness_s: float | None,
        *,
        until: float,
    ) -> Replied | Changed:
        """Do what ``StepRequests.run`` does; its client waits ``until`` then."""
        keys = list(dict.fromkeys([key for one in plans for key in one.keys]))
        decided = plans[0].needs is Needs.DECISION
        found: dict[str, Entry] = {}

        def chain(key: str) -> Antichain:
            if is_marked(key):
                raise not_updated()
            entry = found.get(key)
            if entry is None:
                raise _Unread
            # The ETag stands for the dot: WATCH only compares it.
            version = Version(
                Actor(entry.etag), 1, key, entry.value, 0, {}, entry.expires
            )
            return (version,) if entry.etag else ()

        def look(kind: Operation, keys: Sequence[str], after: Payload) -> _Looking:
            options = RequestOptions(max_staleness_s=staleness_s)
            if kind is Operation.KEYS:
                options = replace(options, selection=Selection(keys=tuple(keys)))
            key = keys[0] if kind is Operation.GET else ""
            return self._reads.look(kind, key, after, options, deadline=until)

        while self._runtime.now() < until:
            try:
                stock = Stock(chain, self._runtime.wall_us(), self._runtime.rng)
                replies, edits = run_steps([one.step for one in plans], stock)
            except _Unread:
                # Only now, since a plain SET reads nothing.
                keys = [key for key in keys if not is_marked(key)]
                payload = await self._read(keys, payload, look, found, quota=Quota())
                continue
            if not edits:
                return Replied(replies=replies, payload=payload)
            writes = _writes(edits, found, decided=decided)
            renews = not decided and any(w.expects is not None for w in writes)
            if renews and len(plans) > 1:
                return await self._run_first(plans, payload, staleness_s, until=until)
            result = await self._writes.change(
                Operation.BATCH, writes, payload, deadline=until
            )
            if isinstance(result, Changed):
                return replace(result, replies=replies)
            assert isinstance(result, Rejected), result
            if result.code != ConditionFailed.code:
                raise result.error
            payload = result.payload
            found.clear()
        raise Overloaded(
            "the keys could not be read in time, or change all the time; try again"
        )

    async def _run_first(
        self,
        plans: Sequence[StepPlan],
        payload: Payload,
        staleness_s: float | None,
        *,
        until: float,
    ) -> Replied | Changed:
        """Run one step alone: plain writes must not get the error of a condition."""
        try:
            return await self.run(plans[:1], payload, staleness_s, until=until)
        except (NotServing, Unanswered) as error:
            return Replied(replies=[pack_reply(error)], payload=payload)

    async def _read(
        self,
        keys: Sequence[str],
        payload: Payload,
        look: Callable[[Operation, Sequence[str], Payload], _Looking],
        found: dict[str, Entry],
        *,
        quota: Quota,
    ) -> Payload:
        """Add keys to ``found``, at one moment if they fit on a page."""
        if len(keys) == 1:
            read = await look(Operation.GET, keys, payload)
            assert isinstance(read, Read), read
            found[keys[0]] = Entry(keys[0])
            if version := read.version:
                quota.spend(len(version.value or b""))
                found[keys[0]] = Entry(
                    keys[0], version.value, version.expires, read.etag
                )
            return read.payload
        if len(keys) <= KEYS_MAX:
            page = await look(Operation.KEYS, keys, payload)
            if isinstance(page, Listed):
                quota.spend(sum(len(entry.value or b"") for entry in page.entries))
                found.update((entry.key, entry) for entry in page.entries)
                return page.payload
            assert isinstance(page, Rejected) and page.code == TooLarge.code, page
        for part in keys[: len(keys) // 2], keys[len(keys) // 2 :]:
            payload = await self._read(part, payload, look, found, quota=quota)
        return payload


def _writes(
    edits: Mapping[str, Edit], found: Mapping[str, Entry], *, decided: bool
) -> tuple[Write, ...]:
    """Return the writes; a renewal writes the value again, so it has a condition."""

    def expected(key: str) -> tuple[str, ...]:
        return (found[key].etag,) if found[key].etag else ()

    writes = []
    for key, edit in edits.items():
        depends = key in found and (decided or edit.renewed_ts is not None)
        value, expires = edit.held or (None, 0)
        writes.append(
            Write(key, value, expected(key) if depends else None, expires=expires)
        )
    checked = [key for key in found if decided and key not in edits]
    return (
        *writes,
        *[Write(key, None, expected(key), checks_only=True) for key in checked],
    )
