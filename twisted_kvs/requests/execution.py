"""
Executes a request to write at this node (R3, R9, R21 to R23, R30).

That takes one turn of the reactor: this node looks whether the request was executed
before, checks its conditions or runs its steps, and mints the versions.  Nothing can
come between these.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.keyspace import Lua, Stock
from twisted_kvs.commands.steps import run_steps
from twisted_kvs.core.causality import EMPTY, VersionVector, actor_name, join, leq
from twisted_kvs.core.errors import (
    ConditionFailed,
    DiskFull,
    IdempotencyMismatch,
    KVSError,
    NotServing,
    Overloaded,
    SlowDisk,
    StorageFull,
)
from twisted_kvs.core.hidden import put_hidden
from twisted_kvs.core.outcomes import Minted
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.requests import (
    CREATED,
    DONE,
    NOTHING_TO_DELETE,
    Executed,
    Operation,
    Write,
    meets,
)
from twisted_kvs.core.results import (
    Changed,
    Rejected,
    Result,
)
from twisted_kvs.core.retiring import has_marker
from twisted_kvs.core.versions import Antichain, Version, visible
from twisted_kvs.replication.group import Group
from twisted_kvs.replication.standing import OwnStanding

from .confirmations import SLOW_DISK, Confirmations
from .reads import ReadRequests
from .request import KeyRequest

KEPT_BYTES_MAX = 256
"""Limit for the outcome of a step that is kept, and pushed, for a repetition (R22)."""


class Execution:
    """Writes to the replica of this node."""

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        group: Group,
        *,
        standing: OwnStanding,
        reads: ReadRequests,
        confirmations: Confirmations,
        lua: Lua,
    ) -> None:
        self._lua = lua
        self._runtime = runtime
        self._members = members
        self._group = group
        self._standing = standing
        self._reads = reads
        self._confirmations = confirmations

    def lacks(self, request: KeyRequest) -> bool:
        """Whether writes are missing that the result of a request depends on."""
        replica, vector = self._group.replica, request.payload.vector
        if leq(vector, replica.durable.vv):
            return False
        if request.judges:
            return bool(replica.lacks(request.key, vector))
        return replica.applied_lacks(request.key, vector)

    def find(self, request: KeyRequest) -> Executed | None:
        """Return an earlier execution of the same request, if this node knows of it."""
        name = request.options.id
        return self._group.replica.executed.find(name) if name else None

    def execute(self, request: KeyRequest) -> Deferred[Result]:
        """Execute a request in this turn, unless that was done before."""
        left = request.asker_left
        if left is not None and (self._runtime.now() >= request.deadline or left()):
            # The sender has asked another replica by now, or has written itself.  If
            # this node executed the write, too, it could overwrite a newer one.
            raise Overloaded("the sender no longer waits for this write")
        payload, unread = self._split(request.payload)
        digest = _digest(request) if request.options.id else b""
        executed = self.find(request)
        if executed is None:
            # Steps load their keys one by one, and stop when these are large.
            if len(request.writes) > 1 and not request.options.steps:
                self._group.replica.chains.prepare(request.keys)
            if request.conditional:
                try:
                    self._check_conditions(request)
                except ConditionFailed as failed:
                    return self._settle(request, payload, unread, failed)
            if request.options.steps:
                return self._run_steps(request, payload, unread, digest)
            writing = self._write(request, payload, unread, digest)
            if writing is not None:
                return writing
        elif executed.digest != digest:
            mismatch = IdempotencyMismatch(
                "this Idempotency-Key belongs to another request; use a new one"
            )
            return self._settle(request, payload, unread, mismatch)
        return self._settle(request, payload, unread, executed)

    def _split(self, payload: Payload) -> tuple[Payload, VersionVector]:
        """
        Return a payload that a write may come after, and the unread rest (R20).

        The client gets the rest back along with its new payload.
        """
        if has_marker(payload.vector):
            payload = self._group.replica.durable.expand(payload)
            if has_marker(payload.vector):
                # This node does not know the marker, so it lost its disk or was just
                # added, and reaches no member.  With the marker the past would not be
                # closed (H7).
                return Payload(EMPTY, payload.lamport), payload.vector
        return payload, EMPTY

    def _check_conditions(self, request: KeyRequest) -> None:
        """
        Check all conditions against everything that was applied here (R23).

        :raises ConditionFailed: if one of them does not hold.
        :raises NotServing: if this node may lack writes.
        """
        if not self._standing.serves:
            raise NotServing(
                "this node reaches no replica that serves, so it cannot check a "
                "condition; ask another node"
            )
        for at, etag in self._unmet(request):
            present = "another value" if request.writes[at].expects else "a value"
            found = present if etag else "no value"
            message = f"the condition does not hold: the key has {found}"
            if request.operation is Operation.BATCH:
                message = f"writes[{at}]: {message}"
            raise ConditionFailed(message, at=at)

    def _unmet(self, request: KeyRequest) -> Iterator[tuple[int, str]]:
        """List the writes whose condition does not hold, each with the ETag found."""
        wall_us = self._runtime.wall_us()
        for at, write in enumerate(request.writes):
            if write.expects is not None:
                etag = self._group.replica.etag(write.key, wall_us=wall_us)
                if not meets(etag, write.expects):
                    yield at, etag

    def names_unknown(self, request: KeyRequest) -> bool:
        """
        Whether a client expects an ETag that this node does not find.

        The client may have it from another node, whose write is on its way.
        """
        return any(request.writes[at].expects for at, _ in self._unmet(request))

    def _write(
        self,
        request: KeyRequest,
        payload: Payload,
        unread: VersionVector,
        digest: bytes,
    ) -> Deferred[Result] | None:
        """Mint the versions of a request; returns None if it has none."""
        self._check_room()
        wall_us = self._runtime.wall_us()
        writes = [
            (write.key, write.value, write.expires_at(wall_us))
            for write in request.writes
            if write.value is not None or self._must_delete(write, request)
        ]
        if not writes:
            return None
        written = self._mint(request, writes, payload, wall_us=wall_us)
        made = {one.version.key: one.created for one in written}
        statuses = [_status(write, made) for write in request.writes]
        first = written[0].version
        executed = Executed(request.options.id, digest, first.dot, first.ts, statuses)
        if request.options.hidden:
            more = put_hidden(self._group.replica, written, request.options.hidden)
            self._group.committer.expect([one.version for one in more])
            written += more
        return self._confirm(request, executed, written, unread)

    def _run_steps(
        self,
        request: KeyRequest,
        payload: Payload,
        unread: VersionVector,
        digest: bytes,
    ) -> Deferred[Result]:
        """Run the steps of a request on the applied state, and mint what they write."""
        self._check_room()
        wall_us = self._runtime.wall_us()
        replica, rng = self._group.replica, self._runtime.rng
        chain, editor = replica.chains.applied, replica.editor
        stock = Stock(
            chain, wall_us, rng, self._may_renew, editor, self._lua, self._listed
        )
        replies, edits = run_steps(request.options.steps, stock)
        writes: list[tuple[str, bytes | None, int]] = [
            (key, *edit.held) if edit.held else (key, None, 0)
            for key, edit in edits.items()
            # As in ``_must_delete``; the answer waits for a delete that is under way.
            if edit.changes or visible(stock.chain(key)) or self.lacks(request)
        ]
        if not writes:
            answering = self._settle(request, payload, unread, None)
        else:
            renewed = {
                k: e.renewed_ts for k, e in edits.items() if e.renewed_ts is not None
            }
            edited = {key for key, edit in edits.items() if edit.merged}
            written = self._mint(
                request,
                writes,
                payload,
                wall_us=wall_us,
                renewed=renewed,
                edited=edited,
            )
            if not leq(payload.vector, written[-1].payload.vector):
                # It names missing writes, which these must not replace.
                unread = join(unread, payload.vector)
            kept = [one if len(one) <= KEPT_BYTES_MAX else b"" for one in replies]
            first, statuses = written[0].version.dot, [DONE] * len(written)
            executed = Executed(
                request.options.id, digest, first, wall_us, statuses, kept
            )
            answering = self._confirm(request, executed, written, unread)
        return answering.addCallback(msgspec.structs.replace, replies=replies)

    def _listed(self, first: str) -> Iterator[tuple[str, Antichain]]:
        return self._group.replica.chains.lister(values=False, applied=True)(first)

    def _may_renew(self, version: Version) -> bool:
        """
        Whether no delete of a value can have been compacted without this node (R31).

        One of the first K members always pulls, so compaction waits until it has the
        delete.  Any other node may have kept a value without hearing more of it.
        """
        return (
            self._standing.serves
            or self._members.me in self._members.first
            or self._group.replica.writers.is_unsent(version)
        )

    def _check_room(self) -> None:
        if prevented := self._group.committer.prevented:
            raise StorageFull(f"{prevented.means} and no other replica can be reached")

    def _mint(
        self,
        request: KeyRequest,
        writes: Sequence[tuple[str, bytes | None, int]],
        payload: Payload,
        *,
        wall_us: int,
        renewed: Mapping[str, int] | None = None,
        edited: Collection[str] = (),
    ) -> list[Minted]:
        size = sum([len(value or b"") for _, value, _ in writes])
        self._group.committer.reserve(size, writes=len(writes))
        if request.upto:
            payload = Payload(join(payload.vector, request.upto), payload.lamport)
        replica = self._group.replica
        written = replica.put_together(
            writes, payload, wall_us=wall_us, renewed=renewed, edited=edited
        )
        self._group.committer.correct(size, [one.version for one in written])
        return written

    def _confirm(
        self,
        request: KeyRequest,
        executed: Executed,
        written: list[Minted],
        unread: VersionVector,
    ) -> Deferred[Result]:
        """Remember an execution, and answer when its versions are safe."""
        if executed.id:
            self._group.replica.executed.add(executed)
        confirmed = self._confirmations.confirmed(request, written[-1])
        return confirmed.addCallback(
            self._changed, executed, written[-1].payload, unread
        )

    def _changed(
        self,
        copies: int,
        executed: Executed | None,
        payload: Payload,
        unread: VersionVector,
        *,
        repeated: bool = False,
    ) -> Changed:
        serves = self._standing.serves or (
            # Another node that has executed it served then.
            executed is not None and actor_name(executed.first[0]) != self._members.me
        )
        return Changed(
            executed=executed,
            payload=_with_rest(payload, unread),
            fresh=serves and not unread,
            copies=copies,
            repeated=repeated,
            replies=executed.replies if executed else [],
        )

    def _must_delete(self, write: Write, request: KeyRequest) -> bool:
        """Whether a write has to make a tombstone (R9)."""
        # Also if the value has expired here: other nodes may still show it (R27).
        return not write.checks_only and (
            self._group.replica.has_value(write.key)
            or self.lacks(request)
            or write.key in (request.options.hidden or ())
        )

    def _settle(
        self,
        request: KeyRequest,
        payload: Payload,
        unread: VersionVector,
        found: Executed | KVSError | None,
    ) -> Deferred[Result]:
        """
        Answer a request that writes nothing now.

        The answer waits until everything that it depends on is durable.  There is
        nothing to wait for if a DELETE has found no value: it is a read of the durable
        state, which may show a new value later.

        :param found: an earlier execution, or why there is none.
        """
        if request.operation is Operation.DELETE and found is None:
            return succeed(self._reads.show(request.key, request.payload))
        replica, keys = self._group.replica, request.keys

        async def settle() -> Result:
            if isinstance(found, KVSError):
                seen = _with_rest(replica.seen(keys, payload), unread)
                if not isinstance(found, ConditionFailed):
                    # Its client may not even have the right to read.
                    return Rejected.of(found, seen)
                wall_us = self._runtime.wall_us()
                read = replica.read(keys[found.at or 0], payload, wall_us=wall_us)
                return Rejected.of(found, seen, read.etag)
            repeated = found is not None
            copies = (
                await self._confirmations.copies(request, found.first) if found else 0
            )
            seen = replica.seen(keys, payload, repeated=repeated)
            if request.options.steps:
                # A script has read keys that the request does not name.
                seen = Payload(join(seen.vector, replica.durable.closed), seen.lamport)
            return self._changed(copies, found, seen, unread, repeated=repeated)

        durable = self._group.committer.durable(replica.last_commit)
        settled: Deferred[Result] = durable.addCallbacks(
            lambda _: ensureDeferred(settle()), _rolled_back
        )
        limit_s = self._runtime.settings.request_s
        return settled.addTimeout(limit_s, self._runtime.clock, too_slow)


def _with_rest(payload: Payload, unread: VersionVector) -> Payload:
    if not unread:
        return payload
    return Payload(join(payload.vector, unread), payload.lamport)


def _status(write: Write, created: Mapping[str, bool]) -> int:
    """Return the result of one write; ``created`` has the keys of those made."""
    if write.checks_only:
        return DONE
    if write.key not in created:
        return NOTHING_TO_DELETE
    return CREATED if created[write.key] and write.value is not None else DONE


def _digest(request: KeyRequest) -> bytes:
    """Hash what a request writes; only needed if its client has chosen the id."""
    if request.options.id.startswith(" "):
        return b""
    packed = msgspec.msgpack.encode(
        (request.operation, request.writes, *request.options.steps)
    )
    return hashlib.blake2b(packed, digest_size=16).digest()


def _rolled_back(failure: Failure) -> Failure:
    failure.trap(DiskFull)
    return Failure(StorageFull(str(failure.value)))


def too_slow(_: object, limit_s: float) -> Failure:
    """Return the failure for a write whose time is up."""
    return Failure(SlowDisk(SLOW_DISK))
