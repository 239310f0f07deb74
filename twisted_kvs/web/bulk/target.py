"""The interface by which a bulk load reads and writes keys, and its one-node form."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple, Protocol

from attrs import define

from twisted_kvs.commands.list_chunks import needs_rows
from twisted_kvs.core.causality import actor_name
from twisted_kvs.core.messages.requests import (
    NOTHING_TO_DELETE,
    Hidden,
    Operation,
    RequestOptions,
    Write,
)
from twisted_kvs.core.messages.results import Listed, Rejected, WriteOutcome
from twisted_kvs.core.payload import Payload, join_payloads
from twisted_kvs.requests.api import NodeApi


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
        """Return a payload that covers the client's, and all that was written."""

    def divide(self, writes: tuple[Write, ...]) -> Iterable[tuple[Write, ...]]:
        """Split writes by group, so that ``change`` can write each part atomically."""

    async def look(self, options: RequestOptions) -> Listed:
        """Return a page of keys."""

    async def change(
        self,
        writes: tuple[Write, ...],
        hidden: Mapping[str, tuple[Hidden, ...]],
        name: str,
    ) -> BatchResult:
        """
        Write a batch with ``name`` as idempotency key; raise ``KVSError`` on failure.
        """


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

    async def look(self, options: RequestOptions) -> Listed:
        result = await self._node.reads.look(Operation.KEYS, "", self._payload, options)
        assert isinstance(result, Listed), result
        self.stale |= not result.fresh
        return result

    async def change(
        self,
        writes: tuple[Write, ...],
        hidden: Mapping[str, tuple[Hidden, ...]],
        name: str,
    ) -> BatchResult:
        node = self._node
        result = await node.writes.change(
            Operation.BATCH,
            writes,
            self._payload,
            RequestOptions(id=name, hidden=dict(hidden) or None),
            # A load cannot repeat a part of a list after a timeout.
            waits=any(needs_rows(write.value) for write in writes),
            client_left=self._client_left,
        )
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, WriteOutcome), result
        self.stale |= not result.fresh
        self._payload = join_payloads([self._payload, result.payload])
        done = result.executed
        if done is None:
            return BatchResult(0, None)
        number = node.members.view.numbers.get(actor_name(done.first[0]), 0)
        versions = len(writes) - done.statuses.count(NOTHING_TO_DELETE)
        return BatchResult(versions, (number, done.ts))
