"""
The reads and writes of one end of a link, as ordinary requests to a node.

A link stores the progress of each rule, its ``Record``, as a hash with one JSON value
in each field.  If both sides of a partition replace a record, the merged hash keeps the
fields of both sides.  So the rule sees that both have written, which a plain value
would hide.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar, cast

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.list_chunks import chunk_of
from twisted_kvs.commands.replies import Reply, unpack_reply
from twisted_kvs.commands.steps import plan
from twisted_kvs.commands.table import KEY_COMMANDS, NODE_COMMANDS
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import BadRequest, KVSError, NotServing, TooLarge
from twisted_kvs.core.keys.link_rules import RECORDS, Rule
from twisted_kvs.core.messages.options import OwnerOptions, ReadOptions, RequestOptions
from twisted_kvs.core.messages.quotas import Quota
from twisted_kvs.core.messages.requests import (
    KEYS_MAX,
    LISTED_MAX,
    Operation,
    Selection,
    StepKind,
    Write,
)
from twisted_kvs.core.messages.results import (
    Entry,
    Listed,
    Read,
    Rejected,
    Replied,
    Result,
    Sibling,
    VersionsResult,
    WriteOutcome,
)
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.versions import etag_of_name
from twisted_kvs.links.calls.mirrors import Room
from twisted_kvs.links.linked_keys import LinkOwner
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.request import SEVERAL_KEYS
from twisted_kvs.web.messages.database_lists import list_database
from twisted_kvs.web.messages.names import after_cursor

from .room_questions import ask_quota_room, ask_room

_T = TypeVar("_T")
_Kind = TypeVar("_Kind", bound=Result)
Command = tuple[int, Sequence[bytes]]
"""A database, and the words of a Redis command."""
UNLIMITED = 2**53 - 1
"""The room of a cluster without a cap."""
IDENTITY = f"{RECORDS}cluster:"
"""The key whose write is the identity of this cluster."""


class Record(NamedTuple, Generic[_T]):
    """The stored progress of one mirror or queue, and the ETag that guards writes."""

    key: str
    values: list[_T]
    etag: str
    is_complete: bool = True
    """Whether all members have answered, so that no newer record exists."""

    @property
    def condition(self) -> Write:
        """A write that only checks that the record is unchanged since it was read."""
        return Write(
            self.key, None, (self.etag,) if self.etag else (), checks_only=True
        )

    def replacement(self, values: Iterable[object]) -> Write:
        """Return the write that replaces the record, if it is unchanged."""
        items = fields_of(values)
        value = CollectionChunk(ValueKind.HASH, items).pack() if items else None
        return Write(self.key, value, self.condition.expects)


def fields_of(values: Iterable[object]) -> dict[bytes, bytes]:
    """Return the fields of a record; each is named by a hash of its content."""
    texts = map(msgspec.json.encode, values)
    return {hashlib.sha256(text).hexdigest()[:16].encode(): text for text in texts}


def record_key(kind: str, shop: str, rule: Rule | None = None) -> str:
    """Return the key of a record; ``shop`` is empty in the shop itself."""
    return f"{RECORDS}{kind}:{shop}" + (f":{rule.id}" if rule else "")


def value_of(read: Read) -> bytes | None:
    """Return the value that a read has found, if any."""
    return read.version.value if read.version else None


def decoded(value: bytes | None, kind: type[_T]) -> _T | None:
    """Return a stored JSON value; None if it is missing, or a client has written it."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(value or b"", type=kind)
    return None


def shielded(work: Awaitable[_T]) -> Deferred[_T]:
    """Return a Deferred that can be cancelled without cancelling the work."""

    async def finish() -> _T:
        return await work

    result: Deferred[_T] = Deferred()
    ensureDeferred(finish()).chainDeferred(result)
    return result


def _expect(result: Result, kind: type[_Kind]) -> _Kind:
    if isinstance(result, Rejected):
        raise result.error
    assert isinstance(result, kind), result
    return result


class LinkStore:
    """This node's cluster, as a link uses it.  Methods raise only ``KVSError``."""

    def __init__(self, node: NodeApi, quota: Quota | None = None) -> None:
        """:param quota: a write that would exceed it raises ``CapReached``."""
        self.node, self.quota = node, quota

    def _write_options(self, *, for_mirror: bool) -> RequestOptions:
        return RequestOptions(
            owner=OwnerOptions(is_owner=True, leaves_room=for_mirror, quota=self.quota)
        )

    async def read(self, key: str, *, asks_all: bool = False) -> Read:
        options = RequestOptions(max_staleness_s=0 if asks_all else None)
        result = self.node.reads.get(key, EMPTY_PAYLOAD, options)
        return _expect(result if isinstance(result, Read) else await result, Read)

    async def siblings(self, key: str) -> list[Sibling]:
        """Return the concurrent versions of a key that have a value."""
        result = await self.node.reads.route_read(
            Operation.VERSIONS, key, EMPTY_PAYLOAD, RequestOptions()
        )
        return [one for one in _expect(result, VersionsResult).siblings if one.value]

    async def record(self, key: str, kind: type[_T]) -> Record[_T]:
        """Return a record, with the writes of all members that answer."""
        read = await self.read(key, asks_all=True)
        part = chunk_of(read.version.value if read.version else None)
        texts = part.items.values() if isinstance(part, CollectionChunk) else ()
        try:
            values = [msgspec.json.decode(text, type=kind) for text in sorted(texts)]
        except msgspec.DecodeError as error:
            raise BadRequest(f"{key!r} is no record of a link: {error}") from None
        return Record(key, values, read.etag, read.fresh)

    async def room(self, *, for_mirror: bool) -> int:
        """
        Return by about how many bytes a mirror, or another writer, may still grow the
        data.  A stored value takes its key and a few more bytes for each item.
        """
        return int(min(await ask_room(self.node, for_mirror=for_mirror), UNLIMITED))

    async def quota_room(self) -> Room:
        """Return what the quota has left."""
        if self.quota is None:
            return Room(UNLIMITED)
        left = await ask_quota_room(self.node, self.quota)
        reason = LinkOwner.wording.over_quota.format(name=self.quota.name)
        return Room(int(min(left, UNLIMITED)), reason)

    async def least_room(self, *, for_mirror: bool) -> Room:
        """Return the room below the cap, or that of the quota if it is no larger."""
        below_cap = Room(await self.room(for_mirror=for_mirror))
        return min(await self.quota_room(), below_cap, key=lambda room: room.bytes)

    async def write(self, *writes: Write, for_mirror: bool = False) -> str:
        """
        Write keys, all or none; return the new ETag of the first.

        :param for_mirror: whether to raise ``CapReached`` if the writes together grow
            the data into the last tenth of the cap.
        """
        options = self._write_options(for_mirror=for_mirror)
        result = await self.node.writes.change(
            Operation.BATCH, writes, EMPTY_PAYLOAD, options, waits=True
        )
        done = _expect(result, WriteOutcome).executed
        return etag_of_name("{}:{}".format(*done.first)) if done else ""

    async def run(
        self,
        *commands: Command,
        only_if: tuple[Write, ...] = (),
        past: Payload = EMPTY_PAYLOAD,
        for_mirror: bool = False,
    ) -> list[Any]:
        """
        Run Redis commands atomically; at the primary if ``only_if`` is given.

        :param past: the causal payload whose writes the commands must see.
        :param for_mirror: as in ``write``, unless all commands have ``Trait.AT_CAP``.
        """
        limit = self.node.settings.value_bytes_max
        calls = [
            RedisCall(
                KEY_COMMANDS.get(name) or NODE_COMMANDS[name], [*words], limit, db
            )
            for db, (name, *words) in commands
        ]
        planned = plan(calls, {}, None)
        planned = msgspec.structs.replace(
            planned,
            step=msgspec.structs.replace(planned.step, whole=True),
            needs=StepKind.DECISION if only_if else planned.needs,
        )
        options = self._write_options(for_mirror=for_mirror)
        result, _ = await self.node.http_steps.run(planned, only_if, past, options)
        done = result if isinstance(result, Replied) else _expect(result, WriteOutcome)
        # Accept empty replies: the node may not keep them for a retried write, and
        # callers use only the replies of reads.
        replies: Reply = unpack_reply(done.replies[0]) if done.replies[0] else []
        for reply in replies if isinstance(replies, list) else [replies]:
            if isinstance(reply, KVSError):
                is_redis = reply.code == "redis"
                raise BadRequest(str(reply)) if is_redis else reply
        if isinstance(done, Replied):
            _check_fresh(done)
        return cast(list[Any], replies)

    async def listing(self, prefix: str, start: str, *, values: bool = False) -> Listed:
        """
        List the next keys whose stored form begins with ``prefix``; ``start`` is empty,
        or the cursor ``next`` of the previous result.
        """
        selection = Selection(
            prefix=prefix, after=after_cursor(start), limit=LISTED_MAX, values=values
        )
        read_page = partial(self.node.reads.route_read, Operation.KEYS, SEVERAL_KEYS)
        options = RequestOptions(read=ReadOptions(selection=selection))
        result = await list_database(read_page, EMPTY_PAYLOAD, options)
        listing = _expect(result, Listed)
        return listing if values else _check_fresh(listing)

    async def list_range(self, prefix: str, after: str) -> Listed:
        """List the next keys of one stored range, with values; never stale ones."""
        selection = Selection(prefix=prefix, after=after, limit=LISTED_MAX)
        options = RequestOptions(read=ReadOptions(selection=selection))
        result = await self.node.reads.route_read(
            Operation.KEYS, SEVERAL_KEYS, EMPTY_PAYLOAD, options
        )
        return _check_fresh(_expect(result, Listed))

    async def entries(self, prefix: str) -> list[Entry]:
        """Return all keys of a ``listing``, with values; they may be stale."""
        entries, cursor = list[Entry](), cast(str | None, "")
        while cursor is not None:
            listing = await self.listing(prefix, cursor, values=True)
            entries, cursor = entries + listing.entries, listing.next
        return entries

    async def first_entries(
        self, keys: list[str], past: Payload, *, values: bool = True
    ) -> dict[str, Entry]:
        """Read as many of these keys, at most ``KEYS_MAX``, as fit into one answer."""
        if not keys:
            return {}
        options = RequestOptions(
            read=ReadOptions(selection=Selection(keys=tuple(keys), values=values))
        )
        try:
            result = await self.node.reads.route_read(
                Operation.KEYS, SEVERAL_KEYS, past, options
            )
            listing = _check_fresh(_expect(result, Listed))
        except TooLarge:
            if len(keys) == 1:
                raise
            return await self.first_entries(keys[: len(keys) // 2], past, values=values)
        return {entry.key: entry for entry in listing.entries}

    async def etags(
        self, keys: list[str], past: Payload = EMPTY_PAYLOAD
    ) -> dict[str, str]:
        """Return the ETags of those keys that have a value."""
        etags: dict[str, str] = {}
        for at in range(0, len(keys), KEYS_MAX):
            left = keys[at : at + KEYS_MAX]
            while entries := await self.first_entries(left, past, values=False):
                etags |= {key: one.etag for key, one in entries.items() if one.etag}
                left = [key for key in left if key not in entries]
        return etags


def _check_fresh(result: _Kind) -> _Kind:
    if not result.fresh:
        raise NotServing("a node has not caught up with the other members")
    return result
