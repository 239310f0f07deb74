"""
Reads and writes several keys in one step, for protocols that have such commands.

A step is a function of a ``Transaction``.  It sees its keys as they were at one moment.
What it writes is written together (R21), and only if nothing has changed that it has
looked at (R23); else it runs again.  After Kung and Robinson, "On optimistic methods
for concurrency control" (1981).

All clients of one ``Transactions`` are one session: they see what any of them has seen
or written, also when another node answers.  Clients that keep a pool of connections
need that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar

import msgspec
from twisted.internet.defer import Deferred

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.keyspace import Held
from twisted_kvs.core.access_tokens import AccessToken
from twisted_kvs.core.causality import leq
from twisted_kvs.core.errors import (
    BadRequest,
    ConditionFailed,
    Overloaded,
    TooLarge,
)
from twisted_kvs.core.outcomes import Frontier
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload, join_payloads
from twisted_kvs.core.pending import PendingChains
from twisted_kvs.core.requests import (
    ANY_VALUE,
    KEYS_MAX,
    NO_OPTIONS,
    NOTHING_TO_DELETE,
    WRITES_MAX,
    Operation,
    RequestOptions,
    Selection,
    Write,
)
from twisted_kvs.core.results import Changed, Listed, Read, Rejected, Result
from twisted_kvs.core.values import DAMAGED, VALUE_BYTES_MAX
from twisted_kvs.core.versions import Version, siblings_etag, visible
from twisted_kvs.replication.group import Group

from .reads import ReadRequests
from .writes import WriteRequests

READ_BYTES_MAX = 2 * VALUE_BYTES_MAX
"""Limit for the values that a step reads."""
_RECENT = RequestOptions(max_staleness_s=0)

_T = TypeVar("_T")


class Seen(NamedTuple):
    """What a read has found at a key."""

    etag: str
    """Empty if the key has no value."""
    held: Held | None


NOTHING = Seen("", None)


class Unread(Exception):
    """A step needs keys that must be read from another node first."""

    def __init__(self, keys: Sequence[str]) -> None:
        super().__init__(keys)
        self.keys = keys


class Transaction:
    """What one run of a step sees and writes."""

    def __init__(
        self,
        read: dict[str, Seen],
        chains: PendingChains | None,
        *,
        known: dict[str, bool],
        wall_us: int,
        token: AccessToken | None,
    ) -> None:
        """
        See what was ``read``, and the durable state of this node.

        :param chains: None if this node cannot answer alone.
        :param known: whether keys have a value, as failed conditions have shown.
        :param token: says which keys the client may use; None: all.
        """
        self._read, self._chains, self._known = read, chains, known
        self._token = token
        self.wall_us = wall_us
        self._seen: dict[str, Seen] = {}
        self._bytes = 0
        self._assumed: dict[str, bool] = {}
        self._written: dict[str, Held | None] = {}

    def will_read(self, keys: Sequence[str]) -> None:
        """Say early which keys the step looks at, so that they are read together."""
        if self._chains is None:
            missing = [key for key in keys if key not in self._read]
            if missing:
                raise Unread(missing)
        elif len(keys) > 1:
            self._chains.prepare(keys)

    def get(self, key: str) -> Held | None:
        """Return the value of a key."""
        self._check(key, "read")
        if key in self._written:
            return self._written[key]
        return self._look(key).held

    def etag(self, key: str) -> str:
        """Return the ETag of a key before this step; empty if it has no value."""
        self._check(key, "read")
        return self._look(key).etag

    def has(self, key: str, *, likely: bool) -> bool:
        """
        Return whether a key has a value; use it to decide whether to write.

        It is not read.  The answer is what is likely, and becomes a condition of the
        writes.  If that fails, the step runs again with the other answer.
        """
        self._check(key, "read")
        if key in self._written:
            return self._written[key] is not None
        if key in self._seen:
            return self._seen[key].held is not None
        return self._assumed.setdefault(key, self._known.get(key, likely))

    def put(self, key: str, value: bytes, expires: int = 0) -> None:
        """Write a key."""
        self._check(key, "write")
        self._written[key] = Held(value, expires)

    def delete(self, key: str) -> bool | None:
        """
        Delete a key.

        :returns: whether it had a value; None if only the result of the write says so.
        """
        self._check(key, "write")
        before: bool | None = None
        if key in self._written:
            before = self._written[key] is not None
        elif key in self._seen:
            before = self._seen[key].held is not None
        self._written[key] = None
        return before

    def _check(self, key: str, right: str) -> None:
        if self._token is not None:
            self._token.check_right(right)
            self._token.check_key(key)

    def _look(self, key: str) -> Seen:
        seen = self._seen.get(key)
        if seen is None:
            found = self._read.get(key)
            seen = self._seen[key] = self._look_here(key) if found is None else found
            if seen.held is not None:
                self._bytes += len(seen.held.value)
                _check_size(self._bytes)
        return seen

    def _look_here(self, key: str) -> Seen:
        if self._chains is None:
            raise Unread([key])
        chain = self._chains.durable(key)
        version = visible(chain, wall_us=self.wall_us)
        if version is None:
            return NOTHING
        if version.value == DAMAGED:
            raise Unread([key])
        return _seen(version, siblings_etag(chain))

    def writes(self) -> tuple[Write, ...]:
        """Return what to write, with conditions for all that was looked at."""
        writes = []
        for key, held in self._written.items():
            expects = self._expected(key)
            if held is not None:
                write = Write(key, held.value, expects, expires=held.expires)
            else:
                # There is nothing to delete, but that must still be so.
                write = Write(key, None, expects, checks_only=expects == ())
            writes.append(write)
        if all(write.checks_only for write in writes):
            return ()
        others = [
            key for key in (*self._seen, *self._assumed) if key not in self._written
        ]
        checks = [
            Write(key, None, self._expected(key), checks_only=True)
            for key in dict.fromkeys(others)
        ]
        return (*writes, *checks)

    def _expected(self, key: str) -> tuple[str, ...] | None:
        if key in self._seen:
            etag = self._seen[key].etag
            return (etag,) if etag else ()
        if key in self._assumed:
            return ANY_VALUE if self._assumed[key] else ()
        return None


class Transactions:
    """Runs steps at one node, here or through a replica."""

    def __init__(
        self,
        runtime: Runtime,
        group: Group,
        *,
        keys: ReadRequests,
        changes: WriteRequests,
    ) -> None:
        """Read with ``keys``, and write with ``changes``."""
        self._runtime = runtime
        self._replica = group.replica
        self._keys = keys
        self._changes = changes
        self.past: Payload = EMPTY_PAYLOAD
        """Covers all that the clients have seen."""
        self._covering: Frontier | None = None
        """A durable state that covers ``past``."""

    def answers_alone(self) -> bool:
        """
        Return whether ``show`` may be used in this turn of the reactor.

        This node serves, and has all that the clients have seen.
        """
        durable = self._replica.durable
        if not self._keys.answers_alone:
            return False
        if durable is not self._covering:
            # If VV is closed, it covers whatever this node shows in this turn.
            if not (
                leq(durable.clock, durable.vv) and leq(self.past.vector, durable.vv)
            ):
                return False
            self.past = Payload(durable.vv, durable.lamport)
            self._covering = durable
        return True

    def show(self, key: str, *, wall_us: int) -> Version | None:
        """Return what a key shows, only if this node answers alone."""
        return visible(self._replica.chains.durable(key), wall_us=wall_us)

    def learn(self, payload: Payload) -> None:
        """Let the clients see all that a payload covers."""
        self.past = join_payloads([self.past, payload])
        self._covering = None

    async def run(
        self,
        step: Callable[[Transaction], _T],
        *,
        token: AccessToken | None = None,
        recent: bool = False,
    ) -> tuple[_T, dict[str, int]]:
        """
        Run a step until its writes are made.

        :param token: of the client.
        :param recent: whether other nodes that are asked must first ask the members for
            all that they have acknowledged (R25).
        :returns: what the last run has returned, and the status of each write.
        :raises Overloaded: if that takes too long, because others change the same keys.
        """
        until = self._runtime.now() + self._runtime.settings.request_s
        wanted: dict[str, None] = {}
        read: dict[str, Seen] = {}
        known: dict[str, bool] = {}
        while True:
            if self._runtime.now() >= until:
                # Its client may have given up, and have written elsewhere.
                raise Overloaded(
                    "the keys could not be read in time, or change all the time; try "
                    "again"
                )
            transaction = Transaction(
                read,
                self._replica.chains if self.answers_alone() else None,
                known=known,
                wall_us=self._runtime.wall_us(),
                token=token,
            )
            try:
                result = step(transaction)
            except Unread as unread:
                # All of them again: they must be of one moment.
                wanted.update(dict.fromkeys(unread.keys))
                read = await self.read(list(wanted), recent=recent)
                continue
            writes = transaction.writes()
            if not writes:
                return result, {}
            try:
                statuses = await self.write(writes)
            except ConditionFailed as failed:
                write, read = writes[failed.at or 0], {}
                if write.expects in {(), ANY_VALUE}:
                    known[write.key] = write.expects == ()
            else:
                names = [write.key for write in writes]
                return result, dict(zip(names, statuses, strict=True))

    async def write(self, writes: tuple[Write, ...]) -> list[int]:
        """
        Write, all or nothing.

        :returns: a status for each: ``NOTHING_TO_DELETE``, or one below 300.
        :raises KVSError: if nothing was written, or maybe nothing.
        """
        if len(writes) > WRITES_MAX:
            raise BadRequest(
                f"this takes {len(writes)} keys at once; the limit is {WRITES_MAX}"
            )
        result = await self._changes.change(_operation(writes), writes, self.past)
        # Mostly this node has what was just written.
        if not (self.answers_alone() and leq(result.payload.vector, self.past.vector)):
            self.learn(result.payload)
        if isinstance(result, Rejected):
            raise result.error
        if isinstance(result, Changed) and result.executed:
            return result.executed.statuses
        return [NOTHING_TO_DELETE] * len(writes)

    async def read(
        self, keys: Sequence[str], *, recent: bool = False
    ) -> dict[str, Seen]:
        """Read keys, at one moment if there are at most ``KEYS_MAX`` of them."""
        if self._keys.answers_alone or len(keys) == 1:
            options = _RECENT if recent else NO_OPTIONS
            # All in this turn, unless one of them must be asked for.
            asked = [self._keys.get(key, self.past, options) for key in keys]
            found = [await one if isinstance(one, Deferred) else one for one in asked]
            return dict(zip(keys, map(self._seen, found), strict=True))
        read: dict[str, Seen] = {}
        for at in range(0, len(keys), KEYS_MAX):
            read.update(await self._read_together(keys[at : at + KEYS_MAX], recent))
            _check_size(sum(len(one.held.value) for one in read.values() if one.held))
        return read

    async def _read_together(
        self, keys: Sequence[str], recent: bool
    ) -> Iterable[tuple[str, Seen]]:
        try:
            page = await self.list(Selection(keys=tuple(keys)), recent=recent)
        except TooLarge:
            if len(keys) == 1:
                raise
            half = len(keys) // 2
            first = await self._read_together(keys[:half], recent)
            return [*first, *await self._read_together(keys[half:], recent)]
        return [
            (
                one.key,
                Seen(one.etag, Held(one.value, one.expires) if one.value else None),
            )
            for one in page.entries
        ]

    async def list(self, selection: Selection, *, recent: bool = False) -> Listed:
        """Return a page of keys (R24)."""
        options = _RECENT if recent else NO_OPTIONS
        options = msgspec.structs.replace(options, selection=selection)
        found = await self._keys.look(Operation.KEYS, "", self.past, options)
        if isinstance(found, Rejected):
            raise found.error
        assert isinstance(found, Listed)
        self.learn(found.payload)
        return found

    def _seen(self, found: Result) -> Seen:
        """Return what the read of one key has found."""
        if isinstance(found, Rejected):
            raise found.error
        assert isinstance(found, Read)
        self.learn(found.payload)
        return NOTHING if found.version is None else _seen(found.version, found.etag)


def _check_size(size: int) -> None:
    if size > READ_BYTES_MAX:
        raise TooLarge(
            f"these values have more than {READ_BYTES_MAX} bytes together; ask for "
            "fewer keys"
        )


def _seen(version: Version, etag: str) -> Seen:
    assert version.value is not None, "a read returned a tombstone"
    return Seen(etag, Held(version.value, version.expires))


def _operation(writes: Sequence[Write]) -> Operation:
    if len(writes) > 1 or writes[0].checks_only:
        return Operation.BATCH
    return Operation.DELETE if writes[0].value is None else Operation.PUT
