"""
Answers requests to write: single writes, deletes and batches (R3, R9, R21 to R23).

A request is executed in one turn of the reactor: this node looks whether it was
executed before, checks the conditions, and mints the versions.  Nothing can come
between these steps.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence

import msgspec
from twisted.internet.defer import Deferred, DeferredList, ensureDeferred, succeed
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import EMPTY, Name, VersionVector, actor_name, join, leq
from twisted_kvs.core.errors import (
    ConditionFailed,
    DiskFull,
    IdempotencyMismatch,
    KVSError,
    NotServing,
    Overloaded,
    SlowDisk,
    StorageFull,
    Unanswered,
)
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.requests import (
    CREATED,
    DONE,
    NO_OPTIONS,
    NOTHING_TO_DELETE,
    Executed,
    Operation,
    RequestOptions,
    Write,
    meets,
)
from twisted_kvs.core.results import (
    Changed,
    Rejected,
    Result,
)
from twisted_kvs.core.retiring import has_marker
from twisted_kvs.replication.deciders import Deciders
from twisted_kvs.replication.group import Group

from .causal_fetch import CausalFetch
from .confirmations import SLOW_DISK, Confirmations
from .deciding import ConditionalWrites
from .forwarding import Forwarder
from .reads import ReadRequests
from .request import KeyRequest
from .running import Running


class WriteRequests:
    """Answers requests to write."""

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        group: Group,
        *,
        forwarder: Forwarder,
        fetch: CausalFetch,
        deciders: Deciders,
        reads: ReadRequests,
        confirmations: Confirmations,
        running: Running,
    ) -> None:
        """Write to the replica of ``group``, or through ``forwarder``."""
        self._runtime = runtime
        self._members = members
        self._group = group
        self._forwarder = forwarder
        self._fetch = fetch
        self._deciders = deciders
        self._conditional = ConditionalWrites(
            runtime, members, group, deciders=deciders, forwarder=forwarder
        )
        self._reads = reads
        self._confirmations = confirmations
        self._running = running
        self._under_way: dict[str, list[Deferred[None]]] = {}
        """Requests that have an id of their client and are not answered yet, each with
        the repeated ones that wait for it."""

    def change(
        self,
        operation: Operation,
        writes: tuple[Write, ...],
        payload: Payload,
        options: RequestOptions = NO_OPTIONS,
    ) -> Deferred[Result]:
        """
        Write for a client (R3); most requests have to wait for the disk only.

        Nothing is written if a condition fails (R23), or if there is nothing to delete:
        the key has no value here, and this node has all that the payload names.

        :param writes: one, or those of a batch, each of a different key.  All are
            written or none (R21).
        """
        self._running.check()
        request = KeyRequest(
            operation=operation,
            writes=writes,
            options=options,
            payload=self._group.replica.durable.expand(payload),
            deadline=self._runtime.now() + self._runtime.settings.request_s,
        )
        if (
            self._forwarder.answers_alone
            and self._group.committer.prevented is None
            and options.id not in self._under_way
            and not self._lacks(request)
            and not (request.conditional and self._must_ask(request))
        ):
            return self._execute(request).addErrback(self._found_full, request)
        return self._running.run(self._answer_once(request))

    def _must_ask(self, request: KeyRequest) -> bool:
        """Whether other nodes are asked before this one judges conditions (R23)."""
        return (
            not self._deciders.decides()
            or self._deciders.unknown_s > 0
            or self._names_unknown(request)
        )

    def _lacks(self, request: KeyRequest) -> bool:
        """Whether writes are missing that the result of a request depends on."""
        replica, vector = self._group.replica, request.payload.vector
        if leq(vector, replica.durable.vv):
            return False
        if request.judges:
            return bool(replica.lacks(request.key, vector))
        return replica.applied_lacks(request.key, vector)

    def _found_full(self, failure: Failure, request: KeyRequest) -> Deferred[Result]:
        """Forward a write that was the first to find the disk full."""
        failure.trap(StorageFull)
        return self._running.run(self._answer_once(request))

    async def _answer_once(self, request: KeyRequest) -> Result:
        """Answer a request when an earlier one with the same id was answered."""
        name = request.options.id
        if not name:
            return await self._answer(request)
        while name in self._under_way:
            earlier: Deferred[None] = Deferred()
            self._under_way[name].append(earlier)
            await earlier
            late = self._runtime.now() >= request.deadline
            if late and self._find_executed(request) is None:
                raise Unanswered("an earlier request with this id was not answered")
        self._under_way[name] = []
        try:
            return await self._answer(request)
        finally:
            for waiting in self._under_way.pop(name):
                waiting.callback(None)

    async def _answer(self, request: KeyRequest) -> Result:
        """Let a serving replica execute a request, or execute it here."""
        await self._forwarder.ready()
        # If no replica answers in time, its push may still tell what it has executed.
        request = self._forwarder.with_id(request)
        if self._find_executed(request) is None:
            answer: Result | KeyRequest | None
            if request.conditional:
                answer = await self._conditional.ask(request)
            else:
                answer = await self._forwarder.answer_elsewhere(request)
            if isinstance(answer, Result):
                return answer
            request = answer or request
        was_full = self._group.committer.full
        try:
            return await self.execute(request)
        except StorageFull:
            if was_full:
                raise
            # Nothing of it is stored, so another replica can take it.
            return await self._answer(request)

    async def execute(self, request: KeyRequest) -> Result:
        """Execute a request here, after waiting for what its payload names."""
        if self._find_executed(request) is None:
            # They may have executed it; or have granted what its condition excludes.
            await self._pull_from(request.options.tried)
            if self._lacks(request):
                wait = self._fetch.for_read if request.judges else self._fetch.for_write
                await wait(request.key, request.payload.vector, request.deadline)
            if request.conditional and self._names_unknown(request):
                await self._pull_from(self._group.serving_peers())
        executing = self._execute(request)
        # The request has waited before, or its sender does not wait as long.
        left_s = max(request.deadline - self._runtime.now(), 0)
        limit_s = left_s + self._runtime.settings.push_ack_s
        return await executing.addTimeout(limit_s, self._runtime.clock, _too_slow)

    async def _pull_from(self, names: Sequence[Name]) -> None:
        """Wait briefly for writes whose pushes may still be on the way, or lost."""
        pulls = [
            self._fetch.pulls.pull(name, connect_s=self._runtime.settings.connect_s)
            for name in names
            if name in self._members.peers
        ]
        if not pulls:
            return
        pulled = DeferredList(pulls, consumeErrors=True)
        # Fires without an error, also when time is up.
        limit_s = self._runtime.settings.ask_tried_s
        await pulled.addTimeout(limit_s, self._runtime.clock)

    def _find_executed(self, request: KeyRequest) -> Executed | None:
        """Return an earlier execution of the same request, if this node knows of it."""
        name = request.options.id
        return self._group.replica.executed.find(name) if name else None

    # One turn of the reactor.

    def _execute(self, request: KeyRequest) -> Deferred[Result]:
        """Execute a request in this turn, unless that was done before."""
        left = request.asker_left
        if left is not None and (self._runtime.now() >= request.deadline or left()):
            # The sender has asked another replica by now, or has written itself.  If
            # this node executed the write, too, it could overwrite a newer one.
            raise Overloaded("the sender no longer waits for this write")
        payload, unread = self._split(request.payload)
        digest = _digest(request) if request.options.id else b""
        executed = self._find_executed(request)
        if executed is None:
            if len(request.writes) > 1:
                self._group.replica.chains.prepare(_keys(request))
            if request.conditional:
                try:
                    self._check_conditions(request)
                except ConditionFailed as failed:
                    return self._settle(request, payload, unread, failed)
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
        if not self._forwarder.serves:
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

    def _names_unknown(self, request: KeyRequest) -> bool:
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
        replica, committer = self._group.replica, self._group.committer
        if committer.prevented is not None:
            means = committer.prevented.means
            raise StorageFull(f"{means} and no other replica can be reached")
        wall_us = self._runtime.wall_us()
        writes = [
            (write.key, write.value, write.expires_at(wall_us))
            for write in request.writes
            if write.value is not None or self._must_delete(write, request)
        ]
        if not writes:
            return None
        size = sum([len(value or b"") for _, value, _ in writes])
        committer.reserve(size, writes=len(writes))
        if request.upto:
            payload = Payload(join(payload.vector, request.upto), payload.lamport)
        written = replica.put_together(writes, payload, wall_us=wall_us)
        made = {one.version.key: one.created for one in written}
        statuses = [_status(write, made) for write in request.writes]
        first = written[0].version
        executed = Executed(request.options.id, digest, first.dot, first.ts, statuses)
        if executed.id:
            replica.executed.add(executed)
        confirmed = self._confirmations.confirmed(request, written[-1])
        return confirmed.addCallback(
            self._changed, executed, written[0].payload, unread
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
        serves = self._forwarder.serves or (
            # Another node that has executed it served then.
            executed is not None and actor_name(executed.first[0]) != self._members.me
        )
        return Changed(
            executed=executed,
            payload=_with_rest(payload, unread),
            fresh=serves and not unread,
            copies=copies,
            repeated=repeated,
        )

    def _must_delete(self, write: Write, request: KeyRequest) -> bool:
        """Whether a write has to make a tombstone (R9)."""
        # Also if the value has expired here: other nodes may still show it (R27).
        return not write.checks_only and (
            self._group.replica.has_value(write.key) or self._lacks(request)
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
        replica, keys = self._group.replica, _keys(request)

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
            return self._changed(copies, found, seen, unread, repeated=repeated)

        durable = self._group.committer.durable(replica.last_commit)
        settled: Deferred[Result] = durable.addCallbacks(
            lambda _: ensureDeferred(settle()), _rolled_back
        )
        limit_s = self._runtime.settings.request_s
        return settled.addTimeout(limit_s, self._runtime.clock, _too_slow)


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


def _keys(request: KeyRequest) -> list[str]:
    return [write.key for write in request.writes]


def _digest(request: KeyRequest) -> bytes:
    """Hash what a request writes; only needed if its client has chosen the id."""
    if request.options.id.startswith(" "):
        return b""
    packed = msgspec.msgpack.encode((request.operation, request.writes))
    return hashlib.blake2b(packed, digest_size=16).digest()


def _rolled_back(failure: Failure) -> Failure:
    failure.trap(DiskFull)
    return Failure(StorageFull(str(failure.value)))


def _too_slow(_: object, limit_s: float) -> Failure:
    return Failure(SlowDisk(SLOW_DISK))
