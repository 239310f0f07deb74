"""Collect the writes of a batch, and send them at the end of a ``with`` block."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from .arguments import Duration, Text
from .results import Results, Value, Write, encode_value

_T = TypeVar("_T")


def put(
    key: Text, value: Value, if_etag: str | None, if_new: bool, ttl_s: Duration | None
) -> Write:
    """Return the JSON object that writes a value in a batch."""
    ttl = {} if ttl_s is None else {"ttl": ttl_s}
    return {"key": key, **encode_value(value), **_condition(if_etag, if_new), **ttl}


def delete(key: Text, if_etag: str | None) -> Write:
    """Return the JSON object that deletes a key in a batch."""
    return {"key": key, "deleted": True, **_condition(if_etag, False)}


def _condition(if_etag: str | None, if_new: bool) -> Write:
    fields = {} if if_etag is None else {"if_match": if_etag}
    return {**fields, "if_none_match": "*"} if if_new else fields


class _Writes(Generic[_T]):
    """Writes of up to 500 different keys, all or nothing."""

    def __init__(self, commit: Callable[[list[Write]], _T]) -> None:
        self.written: Results = ()
        """After the block: the result of each write, in order; None if there was
        nothing to delete, or only a condition to check."""
        self._commit = commit
        self._writes: list[Write] = []

    def put(
        self,
        key: Text,
        value: Value,
        *,
        if_etag: str | None = None,
        if_new: bool = False,
        ttl_s: Duration | None = None,
    ) -> None:
        """Write a key; see ``Client.put``."""
        self._writes.append(put(key, value, if_etag, if_new, ttl_s))

    def delete(self, key: Text, *, if_etag: str | None = None) -> None:
        """Delete a key; see ``Client.delete``."""
        self._writes.append(delete(key, if_etag))

    def check(
        self, key: Text, *, if_etag: str | None = None, if_new: bool = False
    ) -> None:
        """Make the whole batch depend on a condition on a key, without writing it."""
        self._writes.append({"key": key, **_condition(if_etag, if_new)})


class Batch(_Writes[Results]):
    """
    Collects writes in a ``with`` block, and sends them at its end, all or nothing.  An
    exception in the block discards them.
    """

    def __enter__(self) -> Batch:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.written = self._commit(self._writes)


class AsyncBatch(_Writes[Awaitable[Results]]):
    """
    Collects writes in an ``async with`` block, and sends them at its end, all or
    nothing.  An exception in the block discards them.
    """

    async def __aenter__(self) -> AsyncBatch:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.written = await self._commit(self._writes)
