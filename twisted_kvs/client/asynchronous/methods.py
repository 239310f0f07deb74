"""
The methods that ``AsyncClient`` and ``TwistedClient`` share.

Most are written as functions that return a generator of I/O actions (see ``session``).
Each client turns them into methods that run the actions: coroutines for asyncio,
Deferreds for Twisted.  Type checkers and ``help`` show the signatures of those methods.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from functools import wraps
from inspect import signature
from typing import (
    TYPE_CHECKING,  # noqa: TID251  # ``AsyncClient`` must not import Twisted
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
    get_args,
    get_type_hints,
    overload,
)

from twisted_kvs.client import batch as writes
from twisted_kvs.client.arguments import Duration, Text
from twisted_kvs.client.base import _BaseClient, _Semaphore
from twisted_kvs.client.connections.http1 import Response
from twisted_kvs.client.connections.nodes import NodeAddress
from twisted_kvs.client.connections.pool import Idle, reason
from twisted_kvs.client.protocol import calls, listing, merging, reading
from twisted_kvs.client.protocol.merging import Word, Words
from twisted_kvs.client.protocol.session import (
    Action,
    Actions,
    NoResponse,
    Outcome,
    Send,
)
from twisted_kvs.client.protocol.updating import Merge, update
from twisted_kvs.client.protocol.watching import ChangeFeed
from twisted_kvs.client.results import Changes, Found, Value, Versions, Written

from .awaiting import AsyncWatchStream, StreamConnection, all_pages

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

_T = TypeVar("_T")
_P = ParamSpec("_P")
ActionsMethod: TypeAlias = Callable[..., Actions[Any]]
_Wrap: TypeAlias = Callable[[ActionsMethod, Any], tuple[Callable[..., Any], Any]]
"""Turns a method that yields I/O actions into a public method.  Takes that method and
its result type; returns the public method and its return type."""


class _AsyncConnection(Idle, Protocol):
    def exchange(self, action: Send) -> Awaitable[Response | NoResponse]: ...


_Connection = TypeVar("_Connection", bound=_AsyncConnection)


class _UsesCoroutines(Protocol):
    def _run(self, actions: Actions[_T]) -> Coroutine[Any, Any, _T]: ...


class _UsesDeferreds(Protocol):
    def _run(self, actions: Actions[_T]) -> Deferred[_T]: ...


class _call(Generic[_P, _T]):  # noqa: N801  # a decorator, like ``property``
    """
    Marks a method that yields I/O actions, for each client to make awaitable.

    It also tells type checkers the signature of the awaitable method.
    """

    def __init__(self, actions: Callable[Concatenate[Any, _P], Actions[_T]]) -> None:
        self.actions = actions

    if TYPE_CHECKING:

        @overload
        def __get__(
            self, client: _UsesCoroutines, kind: object
        ) -> Callable[_P, Coroutine[Any, Any, _T]]: ...

        @overload
        def __get__(
            self, client: _UsesDeferreds, kind: object
        ) -> Callable[_P, Deferred[_T]]: ...

        @overload
        def __get__(self, client: None, kind: object) -> Callable[..., Any]: ...

        def __get__(self, client: object, kind: object) -> Any: ...


class _AsyncMethods(_BaseClient[_Connection, _Semaphore]):
    """The public methods that ``AsyncClient`` and ``TwistedClient`` share."""

    def __init_subclass__(cls, wrap: _Wrap | None = None, **options: Any) -> None:
        """
        Give a subclass an awaitable method for each one marked with ``_call``.

        :param wrap: makes the methods; None: the subclass inherits them.
        """
        super().__init_subclass__(**options)
        for name, call in vars(_AsyncMethods).items():
            if wrap is not None and isinstance(call, _call):
                actions = call.actions
                *_, result = get_args(get_type_hints(actions)["return"])
                method, returns = wrap(actions, result)
                vars(wraps(actions)(method))["__signature__"] = signature(
                    actions
                ).replace(return_annotation=returns)
                method.__annotations__ = actions.__annotations__ | {"return": returns}
                method.__qualname__ = f"{cls.__qualname__}.{name}"
                setattr(cls, name, method)

    @_call
    def get(self, key: Text, default: Value = None) -> Actions[Value]:
        """Return the value of a key, or ``default`` if it has none."""
        return reading.get(self._session, key, default)

    @_call
    def read(self, key: Text) -> Actions[Found | None]:
        """Return the value of a key with its ETag and metadata; None if absent."""
        return reading.read(self._session, key)

    @_call
    def put(
        self,
        key: Text,
        value: Value,
        *,
        if_etag: str | None = None,
        if_new: bool = False,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Actions[Written]:
        """Write a key; see ``Client.put``."""
        write = writes.put(key, value, if_etag, if_new, ttl_s)
        return calls.put(self._session, write, acks)

    @_call
    def delete(
        self, key: Text, *, if_etag: str | None = None, acks: int = 1
    ) -> Actions[bool]:
        """Delete a key; return whether it had a value."""
        write = writes.delete(key, if_etag)
        return calls.delete(self._session, write, acks)

    @_call
    def update(
        self,
        key: Text,
        function: Merge,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Actions[Value]:
        """Read, modify and write a key, with retries; see ``Client.update``."""
        return update(self._session, key, function, ttl_s=ttl_s, acks=acks)

    def batch(self, *, acks: int = 1) -> writes.AsyncBatch:
        """Write several keys, all or nothing, at the end of an ``async with`` block."""
        return writes.AsyncBatch(
            lambda each: self._run(calls.write_batch(self._session, each, acks))
        )

    @_call
    def incr(
        self, key: Text, by: float = 1, *, ttl_s: Duration | None = None, acks: int = 1
    ) -> Actions[Value]:
        """Add to a counter, and return the sum."""
        return merging.incr(self._session, key, (), by, ttl_s=ttl_s, acks=acks)

    @_call
    def add_members(
        self, key: Text, *members: Word, ttl_s: Duration | None = None, acks: int = 1
    ) -> Actions[int]:
        """Add members to a set; return how many are new."""
        return merging.change(
            self._session, "SADD", key, members, ttl_s=ttl_s, acks=acks
        )

    @_call
    def remove_members(self, key: Text, *members: Word, acks: int = 1) -> Actions[int]:
        """Remove members from a set; return how many were there."""
        return merging.change(self._session, "SREM", key, members, acks=acks)

    @_call
    def members(self, key: Text) -> Actions[set[Value]]:
        """Return the members of a set: ``str``, or ``bytes`` if it is no text."""
        return merging.members(self._session, key)

    @_call
    def set_fields(
        self,
        key: Text,
        fields: Mapping[Value, Word],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Actions[int]:
        """Write fields of a hash; return how many are new."""
        return merging.change(
            self._session, "HSET", key, fields, ttl_s=ttl_s, acks=acks
        )

    @_call
    def get_field(
        self, key: Text, field: Word, default: Value = None
    ) -> Actions[Value]:
        """Return one field of a hash, or ``default``; ``get`` returns all fields."""
        return merging.get_field(self._session, key, field, default)

    @_call
    def delete_fields(self, key: Text, *fields: Word, acks: int = 1) -> Actions[int]:
        """Delete fields of a hash; return how many were there."""
        return merging.change(self._session, "HDEL", key, fields, acks=acks)

    @_call
    def incr_field(
        self,
        key: Text,
        field: Word,
        by: float = 1,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Actions[Value]:
        """Add to a field of a hash, and return the sum."""
        return merging.incr(self._session, key, (field,), by, ttl_s=ttl_s, acks=acks)

    @_call
    def set_scores(
        self,
        key: Text,
        scores: Mapping[Value, float],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Actions[int]:
        """Write members of a sorted set; return how many are new."""
        return merging.change(
            self._session, "ZADD", key, scores, ttl_s=ttl_s, acks=acks
        )

    @_call
    def incr_score(
        self, key: Text, member: Word, by: float = 1, *, acks: int = 1
    ) -> Actions[float]:
        """Add to a member's score in a sorted set, and return the new score."""
        return merging.incr_score(self._session, key, member, by, acks)

    @_call
    def delete_scores(self, key: Text, *members: Word, acks: int = 1) -> Actions[int]:
        """Remove members from a sorted set; return how many were there."""
        return merging.change(self._session, "ZREM", key, members, acks=acks)

    @_call
    def scores(self, key: Text) -> Actions[dict[Value, float]]:
        """Return the members of a sorted set with their scores, the lowest first."""
        return merging.scores(self._session, key)

    @_call
    def run(self, *commands: Words, acks: int = 1) -> Actions[list[Value]]:
        """Run commands of Redis, all or nothing, and return their results."""
        return merging.run(self._session, commands, acks)

    def keys(self, prefix: Text = "", *, delimiter: str = "") -> AsyncIterator[str]:
        """Yield the keys with this prefix; see ``Client.keys``."""
        return all_pages(
            lambda after: listing.names(self._session, prefix, delimiter, after),
            self._run,
        )

    def items(self, prefix: Text = "") -> AsyncIterator[tuple[str, Value]]:
        """Yield the keys with this prefix and their values, sorted by key."""
        return all_pages(
            lambda after: listing.items(self._session, prefix, after), self._run
        )

    @_call
    def versions(self, key: Text, *, dot: str | None = None) -> Actions[Versions]:
        """Return all concurrent versions of a key, and why one of them won."""
        return calls.versions(self._session, key, dot)

    def watch(
        self, prefix: Text = "", *, since: str | None = None, values: bool = True
    ) -> AsyncIterator[Changes]:
        """Yield all keys with a prefix, then their changes; see ``Client.watch``."""
        feed = ChangeFeed(self._session, prefix, since=since, values=values)
        return AsyncWatchStream(self._perform, self._listen).watch(feed)

    @_call
    def ask(
        self, method: str, path: str, fields: dict[str, Value] | None = None
    ) -> Actions[dict[str, Value]]:
        """Send any other HTTP request to a node; see ``Client.ask``."""
        return calls.ask(self._session, method, path, fields)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _exchange(self, action: Send) -> Response | NoResponse:
        connection = self._pool.take(action.node, self._now())
        if connection is None:
            try:
                connection = await self._open(action.node, action.answer_s)
            except OSError as error:
                return NoResponse(reason(error), sent=False)
        try:
            outcome = await connection.exchange(action)
        except BaseException:
            connection.close()
            raise
        if isinstance(outcome, Response) and outcome.keep_alive:
            self._pool.give(action.node, connection, self._now())
        else:
            connection.close()
        return outcome

    # The asyncio and the Twisted client each implement these for their event loop.

    def _run(self, actions: Actions[_T]) -> Awaitable[_T]:
        raise NotImplementedError

    async def _perform(self, action: Action) -> Outcome:
        raise NotImplementedError

    async def _open(self, node: NodeAddress, limit_s: float) -> _Connection:
        raise NotImplementedError

    async def _listen(self, node: NodeAddress, limit_s: float) -> StreamConnection:
        raise NotImplementedError
