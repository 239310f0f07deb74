"""How a bulk load reads and writes keys: ``LoadTarget`` and ``NodeTarget``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol, cast

import msgspec
from attrs import define

from twisted_kvs.commands.command import Command, RedisCall
from twisted_kvs.commands.list_chunks import needs_rows
from twisted_kvs.commands.replies import RedisError, Reply, only_reply, unpack_reply
from twisted_kvs.commands.scripts.catalog import decode_records
from twisted_kvs.commands.steps import plan
from twisted_kvs.commands.table import CATALOG, IMPORT
from twisted_kvs.core.causality import actor_name
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.messages.options import OwnerOptions, ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import (
    LISTED_MAX,
    NOTHING_TO_DELETE,
    Hidden,
    Operation,
    Selection,
    Write,
)
from twisted_kvs.core.messages.results import (
    Entry,
    Listed,
    Read,
    Rejected,
    Replied,
    WriteOutcome,
)
from twisted_kvs.core.payload import Payload, join_payloads
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.request import SEVERAL_KEYS


class BatchResult(NamedTuple):
    """The result of one batch of a bulk load: how many versions it has written."""

    versions: int
    origin: tuple[int, int] | None
    """Node number and timestamp of the batch's versions; None if it wrote none."""


class LoadTarget(Protocol):
    """
    Reads and writes keys for a bulk load or listing, and tracks the causal payload.
    """

    stale: bool
    """Whether any result so far was marked as stale."""

    def token(self) -> str:
        """Return the client's causal payload with all writes so far added, encoded."""

    def divide(self, writes: tuple[Write, ...]) -> Iterable[tuple[Write, ...]]:
        """Split writes by group, so that ``change`` can write each part atomically."""

    async def list_page(self, options: RequestOptions) -> Listed:
        """Return a page of a listing."""

    async def change(
        self,
        writes: tuple[Write, ...],
        hidden: Mapping[str, tuple[Hidden, ...]],
        name: str,
    ) -> BatchResult:
        """
        Write a batch with ``name`` as idempotency key; raise ``KVSError`` on failure.
        """

    async def put_library(self, library: Library, only_new: bool) -> bool:
        """Store or delete a library of functions; return False if it was skipped."""


@define(eq=False, repr=False, slots=False)
class NodeTarget:
    """The ``LoadTarget`` for the keys of one node."""

    _node: NodeApi
    _payload: Payload
    _client_left: Callable[[], bool] | None = None

    def __attrs_post_init__(self) -> None:
        self.stale = False

    def token(self) -> str:
        return self._node.tokens.encode(self._payload)

    def divide(self, writes: tuple[Write, ...]) -> Iterable[tuple[Write, ...]]:
        return (writes,)

    async def list_page(self, options: RequestOptions) -> Listed:
        result = await self._node.reads.route_read(
            Operation.KEYS, SEVERAL_KEYS, self._payload, options
        )
        assert isinstance(result, Listed), result
        self.stale |= not result.fresh
        return result

    async def read(self, key: str, *, asks_all: bool = False) -> Read:
        options = RequestOptions(max_staleness_s=0 if asks_all else None)
        reading = self._node.reads.get(key, self._payload, options)
        result = reading if isinstance(reading, Read) else await reading
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, Read), result
        return result

    async def entries(self, prefix: str, *, values: bool) -> list[Entry]:
        """Return all keys with a prefix that HTTP clients can name."""
        entries, after = list[Entry](), cast(str | None, "")
        while after is not None:
            selection = Selection(
                prefix=prefix, after=after, limit=LISTED_MAX, values=values
            )
            page = await self.list_page(
                RequestOptions(read=ReadOptions(selection=selection))
            )
            entries, after = entries + page.entries, page.next
        return entries

    async def write(self, *writes: Write) -> None:
        """
        Write keys as their owner, for a hook.  The load's later writes depend on
        these, so no replica shows them in the opposite order.
        """
        await self._change(writes, RequestOptions(owner=OwnerOptions(is_owner=True)))

    async def change(
        self,
        writes: tuple[Write, ...],
        hidden: Mapping[str, tuple[Hidden, ...]],
        name: str,
    ) -> BatchResult:
        is_owner = self._node.runtime.key_owner.admits_loads
        return await self._change(
            writes,
            RequestOptions(
                id=name,
                hidden=dict(hidden) or None,
                owner=OwnerOptions(is_owner=is_owner),
            ),
        )

    async def _change(
        self, writes: tuple[Write, ...], options: RequestOptions
    ) -> BatchResult:
        node = self._node
        result = await node.writes.change(
            Operation.BATCH,
            writes,
            self._payload,
            options,
            # Wait instead of timing out.  After a timeout the load could not send a
            # part of a list again, because its elements might be added twice.
            waits=any(needs_rows(write.value) for write in writes),
            client_left=self._client_left,
        )
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, WriteOutcome), result
        self.stale |= not result.fresh
        self._payload = join_payloads([self._payload, result.payload])
        executed = result.executed
        if executed is None:
            return BatchResult(0, None)
        number = node.members.view.numbers.get(actor_name(executed.first[0]), 0)
        versions = len(writes) - executed.statuses.count(NOTHING_TO_DELETE)
        return BatchResult(versions, (number, executed.ts))

    async def put_library(self, library: Library, only_new: bool) -> bool:
        words = [msgspec.json.encode(library), *[b"NX"] * only_new]
        try:
            return bool(await self._run(IMPORT, words, RequestOptions()))
        except RedisError as error:
            raise BadRequest(str(error).removeprefix("ERR ")) from None

    async def libraries(self, options: RequestOptions) -> list[Library]:
        """Return the libraries of functions, also deleted ones, the oldest first."""
        records = await self._run(CATALOG, [], options)
        assert isinstance(records, bytes), records
        return [one.library for one in decode_records(records)]

    async def _run(
        self, command: Command[Any, Any], words: list[bytes], options: RequestOptions
    ) -> Reply:
        step = plan([RedisCall(command, words, 0, 0)], {}, None)
        result, _ = await self._node.http_steps.run(step, (), self._payload, options)
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, Replied | WriteOutcome), result
        self.stale |= not result.fresh
        self._payload = join_payloads([self._payload, result.payload])
        return only_reply(unpack_reply(result.replies[0]))
