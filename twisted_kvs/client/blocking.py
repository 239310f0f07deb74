"""The client for threads and scripts; needs the standard library only."""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from threading import BoundedSemaphore, Thread
from typing import AnyStr, TypeVar

from . import batch as writes
from .arguments import Duration, Text
from .base import _BaseClient
from .connections.http1 import BadResponse, Response
from .connections.nodes import NodeAddress
from .connections.pool import CLOSED, addresses, reason
from .errors import NoNodeReached
from .mirror import Mirror
from .protocol import calls, listing, merging, reading
from .protocol.merging import Word, Words
from .protocol.session import (
    ANSWER_S,
    Action,
    Actions,
    NoResponse,
    Outcome,
    Resolve,
    Send,
    describe_failures,
)
from .protocol.updating import Merge, update
from .protocol.watching import (
    ChangeFeed,
    Listen,
    Receive,
    StreamAction,
    StreamActions,
    StreamOutcome,
)
from .results import Changes, Found, Value, Versions, Written

PIECE_BYTES = 2**17
WAIT_MAX_S = 86400.0
"""Longest socket timeout: sockets refuse infinite or very long ones."""
_T = TypeVar("_T")
_Action = TypeVar("_Action")
_Outcome = TypeVar("_Outcome")


class Client(_BaseClient["BlockingConnection", BoundedSemaphore]):
    """
    The blocking client: a session that reads its own writes at any node.

    Keys are ``str``, or ``bytes`` in UTF-8.  Durations are seconds, or a ``timedelta``.

    Threads may share it, and their calls run in parallel.  Every method raises a
    ``KVSError`` if it fails.  A write that raises ``Unanswered``, or a subclass, may
    have been made; after any other error it has not.
    """

    _semaphore = BoundedSemaphore
    _look_up = staticmethod(socket.getaddrinfo)

    def get(self, key: Text, default: Value = None) -> Value:
        """Return the value of a key, or ``default`` if it has none."""
        return self._run(reading.get(self._session, key, default))

    def read(self, key: Text) -> Found | None:
        """Return the value of a key with its ETag and metadata; None if absent."""
        return self._run(reading.read(self._session, key))

    def put(
        self,
        key: Text,
        value: Value,
        *,
        if_etag: str | None = None,
        if_new: bool = False,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Written:
        """
        Write a key.

        :param value: ``bytes``, or anything that JSON can express.
        :param if_etag: only if the key has this ETag, from a read; ``*``: any value.
        :param if_new: only if the key has no value.
        :param ttl_s: the value expires after this time, rounded up to whole seconds;
            None: never.
        :param acks: wait until so many replicas have it on disk, for 0.8 s at most.
        :raises ConditionFailed: if the condition does not hold.
        """
        write = writes.put(key, value, if_etag, if_new, ttl_s)
        return self._run(calls.put(self._session, write, acks))

    def delete(self, key: Text, *, if_etag: str | None = None, acks: int = 1) -> bool:
        """
        Delete a key; return whether it had a value.

        The parameters are those of ``put``.
        """
        write = writes.delete(key, if_etag)
        return self._run(calls.delete(self._session, write, acks))

    def update(
        self,
        key: Text,
        function: Merge,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Value:
        """
        Read, modify and write a key with ``function``; return the new value.

        If another client writes in between, this begins again.  If clients have written
        on both sides of a partition, the function gets the values of both.

        :param function: called with a list of all concurrent values, the winner first;
            the list is empty if the key has no value.  Returns the new value.
        :raises ConditionFailed: if other clients write all the time.
        :raises BadRequest: if the key has a counter, a hash, a set or a sorted set.
        """
        actions = update(self._session, key, function, ttl_s=ttl_s, acks=acks)
        return self._run(actions)

    def batch(self, *, acks: int = 1) -> writes.Batch:
        """
        Write several keys, all or nothing, at the end of a ``with`` block.

        :raises ConditionFailed: at the end of the block; ``at`` is the number of the
            write that is to blame, from 0.
        """
        return writes.Batch(
            lambda each: self._run(calls.write_batch(self._session, each, acks))
        )

    def incr(
        self, key: Text, by: float = 1, *, ttl_s: Duration | None = None, acks: int = 1
    ) -> Value:
        """
        Add to a counter, and return the sum.

        Like every change of a CRDT, the increment is not retried at a second node if
        the first one does not answer: the call raises ``Unanswered``.

        :param ttl_s: the value expires after this time, unless it expires already.
        :raises BadRequest: if the key has a value of another kind.
        """
        actions = merging.incr(self._session, key, (), by, ttl_s=ttl_s, acks=acks)
        return self._run(actions)

    def add_members(
        self, key: Text, *members: Word, ttl_s: Duration | None = None, acks: int = 1
    ) -> int:
        """Add members to a set; return how many are new."""
        actions = merging.change(
            self._session, "SADD", key, members, ttl_s=ttl_s, acks=acks
        )
        return self._run(actions)

    def remove_members(self, key: Text, *members: Word, acks: int = 1) -> int:
        """Remove members from a set; return how many were there."""
        return self._run(merging.change(self._session, "SREM", key, members, acks=acks))

    def members(self, key: Text) -> set[Value]:
        """Return the members of a set: ``str``, or ``bytes`` if it is no text."""
        return self._run(merging.members(self._session, key))

    def set_fields(
        self,
        key: Text,
        fields: Mapping[Value, Word],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> int:
        """Write fields of a hash; return how many are new."""
        actions = merging.change(
            self._session, "HSET", key, fields, ttl_s=ttl_s, acks=acks
        )
        return self._run(actions)

    def get_field(self, key: Text, field: Word, default: Value = None) -> Value:
        """Return one field of a hash, or ``default``; ``get`` returns all fields."""
        return self._run(merging.get_field(self._session, key, field, default))

    def delete_fields(self, key: Text, *fields: Word, acks: int = 1) -> int:
        """Delete fields of a hash; return how many were there."""
        return self._run(merging.change(self._session, "HDEL", key, fields, acks=acks))

    def incr_field(
        self,
        key: Text,
        field: Word,
        by: float = 1,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Value:
        """Add to a field of a hash, and return the sum."""
        actions = merging.incr(self._session, key, (field,), by, ttl_s=ttl_s, acks=acks)
        return self._run(actions)

    def set_scores(
        self,
        key: Text,
        scores: Mapping[Value, float],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> int:
        """Write members of a sorted set; return how many are new."""
        actions = merging.change(
            self._session, "ZADD", key, scores, ttl_s=ttl_s, acks=acks
        )
        return self._run(actions)

    def incr_score(
        self, key: Text, member: Word, by: float = 1, *, acks: int = 1
    ) -> float:
        """Add to a member's score in a sorted set, and return the new score."""
        return self._run(merging.incr_score(self._session, key, member, by, acks))

    def delete_scores(self, key: Text, *members: Word, acks: int = 1) -> int:
        """Remove members from a sorted set; return how many were there."""
        return self._run(merging.change(self._session, "ZREM", key, members, acks=acks))

    def scores(self, key: Text) -> dict[Value, float]:
        """Return the members of a sorted set with their scores, the lowest first."""
        return self._run(merging.scores(self._session, key))

    def run(self, *commands: Words, acks: int = 1) -> list[Value]:
        """
        Run commands of Redis, all or nothing, and return their results.

        If all commands are pops of lists, a call without an answer is retried.

        :param commands: each a list such as ``["ZRANK", "scores", "ann"]``.
        :raises BadRequest: if one fails; ``at`` is its number, from 0.
        """
        return self._run(merging.run(self._session, commands, acks))

    def keys(self, prefix: Text = "", *, delimiter: str = "") -> Iterator[str]:
        """
        Yield the keys with this prefix, in the order of their UTF-8 bytes.

        :param delimiter: one character; keys that contain it after the prefix are
            grouped into one folder, which ends with it.
        """
        return self._pages(
            lambda after: listing.names(self._session, prefix, delimiter, after)
        )

    def items(self, prefix: Text = "") -> Iterator[tuple[str, Value]]:
        """Yield the keys with this prefix and their values, sorted by key."""
        return self._pages(lambda after: listing.items(self._session, prefix, after))

    def get_many(self, keys: Iterable[AnyStr]) -> dict[AnyStr, Value]:
        """Return the values of these keys, without the keys that have none."""
        return self._run(listing.get_many(self._session, keys))

    def versions(self, key: Text, *, dot: str | None = None) -> Versions:
        """
        Return all concurrent versions of a key, and why one of them won.

        :param dot: the id of an earlier write to this key (``Written.dot``): also
            report what became of that write.
        """
        return self._run(calls.versions(self._session, key, dot))

    def watch(
        self, prefix: Text = "", *, since: str | None = None, values: bool = True
    ) -> Iterator[Changes]:
        """
        Yield all keys with a prefix, then their changes in batches, for ever.

        It continues on another node if one fails, also after a long outage.  A key that
        changes often is reported with its present state, not with each earlier state.

        :param since: continue after this checkpoint; ``now``: only future changes.
        :param values: False: yield None in place of each value.
        :raises NoNodeReached: if no node answers at the beginning.
        """
        feed = ChangeFeed(self._session, prefix, since=since, values=values)
        with closing(WatchStream(self._perform, self._open)) as stream:
            while True:
                yield stream.run(feed.next())

    def mirror(self, prefix: Text = "") -> Mirror:
        """
        Load a prefix into a local, self-updating copy, and return that copy.

        A thread follows the change feed until you close the mirror.

        :raises NoNodeReached: if no node answers.
        """
        stream = WatchStream(self._perform, self._open)
        mirror = Mirror(self._session, prefix, now=self._now, close=stream.stop)
        try:
            stream.run(mirror.update())
        except BaseException:
            stream.close()
            raise

        def work() -> None:
            with suppress(Stopped), closing(stream):
                while True:
                    stream.run(mirror.update())

        self._in_background(work)
        return mirror

    def ask(
        self, method: str, path: str, fields: dict[str, Value] | None = None
    ) -> dict[str, Value]:
        """
        Send any other request, such as ``GET /kvs/status``; return the JSON answer.

        :param fields: the JSON body.  The request must be safe to retry.
        """
        return self._run(calls.ask(self._session, method, path, fields))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _pages(self, read: Callable[[str], listing.Pages[_T]]) -> Iterator[_T]:
        cursor: str | None = ""
        while cursor is not None:
            page, cursor = self._run(read(cursor))
            yield from page

    def _run(self, actions: Actions[_T]) -> _T:
        with self._calls:
            return run(actions, self._perform)

    def _perform(self, action: Action) -> Outcome:
        if isinstance(action, Send):
            return self._exchange(action)
        if isinstance(action, Resolve):
            return self._resolve(action)
        self._pause(action.seconds)
        return None

    def _exchange(self, action: Send) -> Response | NoResponse:
        connection = self._pool.take(action.node, self._now())
        if connection is None:
            try:
                connection = self._open(action.node, action.answer_s)
            except OSError as error:
                return NoResponse(reason(error), sent=False)
        try:
            response = connection.exchange(action)
        except (OSError, BadResponse) as error:
            connection.close()
            return NoResponse(reason(error))
        except BaseException:
            connection.close()
            raise
        if response.keep_alive:
            self._pool.give(action.node, connection, self._now())
        else:
            connection.close()
        return response

    def _connect_to_any(self) -> tuple[NodeAddress, BlockingConnection]:
        """Connect to the first node that can be reached, outside the pool."""
        failures: dict[str, str] = {}
        for _ in range(len(self._session.nodes)):
            node = self._run(self._session.choose(self._session.timeout_s))
            try:
                return node, self._open(node, ANSWER_S)
            except OSError as error:
                failures[node.url] = reason(error)
                self._session.nodes.mark_failed(node)
        raise NoNodeReached(f"no node answers: {describe_failures(failures)}")

    def _open(self, node: NodeAddress, timeout_s: float) -> BlockingConnection:
        return BlockingConnection(self._connect(node, timeout_s), self._now)

    def _connect(self, node: NodeAddress, timeout_s: float) -> socket.socket:
        plain = socket.create_connection((node.ip, node.port), timeout_s)
        # Disable Nagle's algorithm, or the second part of a long request waits for an
        # acknowledgement.
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not node.tls:
            return plain
        from .connections.tls import tls_context

        try:
            return tls_context(self._ca).wrap_socket(plain, server_hostname=node.host)
        except BaseException:
            plain.close()
            raise

    def _resolve(self, action: Resolve) -> list[str]:
        ips: list[str] = []
        options = {"type": socket.SOCK_STREAM}

        def look_up() -> None:
            with suppress(OSError):
                results = self._look_up(action.host, action.port, **options)
                ips.extend(addresses(results))

        # Use a thread: the resolver has no time limit, and cannot be stopped.  As a
        # daemon, the thread does not keep the program from ending.
        thread = Thread(target=look_up, daemon=True)
        thread.start()
        thread.join(action.limit_s)
        return ips.copy()

    def _in_background(self, work: Callable[[], None]) -> None:
        # Use a daemon thread, which does not keep the program from ending.
        Thread(target=work, name="kvs mirror", daemon=True).start()

    def _pause(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: TID251  # this client blocks its thread


class BlockingConnection:
    """A connection to a node; it carries one request at a time."""

    def __init__(self, sock: socket.socket, now: Callable[[], float]) -> None:
        self._socket = sock
        self._now = now
        self._pid = os.getpid()
        self._early_bytes = b""
        """The start of a response that arrived before the request was fully sent, as
        when the node refuses a line of a bulk load."""

    def exchange(self, action: Send) -> Response:
        """
        Send a request and return the response.

        :raises OSError: if there is none in time.
        :raises BadResponse: if it is not HTTP.
        """
        until = self._now() + action.total_s
        self.send(action.request, action.answer_s)
        return self.response(until)

    def response(self, until: float) -> Response:
        """Wait for the rest of a response."""
        response = Response()
        while True:
            piece = self._early_bytes or self._socket.recv(PIECE_BYTES)
            self._early_bytes = b""
            if not piece:
                if response.end():
                    return response
                raise ConnectionError(CLOSED)
            if response.feed(piece):
                return response
            self._socket.settimeout(min(max(until - self._now(), 0.001), WAIT_MAX_S))

    def send(self, request: bytes, limit_s: float | None = None) -> None:
        """Send a request, or a part of one, without waiting for the response."""
        if limit_s is not None:
            self._socket.settimeout(limit_s)
        self._socket.sendall(request)

    def receive(self, limit_s: float) -> bytes:
        """Wait for the next bytes of the change feed; empty at its end."""
        self._socket.settimeout(limit_s)
        return self._socket.recv(PIECE_BYTES)

    def is_open(self) -> bool:
        """
        Whether the connection is reusable: this process opened it, and it has no input.
        """
        if self._pid != os.getpid():
            # Do not reuse it after a fork: parent and child would mix up answers.
            return False
        if not hasattr(select, "poll"):
            # Use select only on Windows and with eventlet: it fails above descriptor
            # 1023.
            return not select.select([self._socket], [], [], 0)[0]
        ready = select.poll()
        ready.register(self._socket, select.POLLIN)
        return not ready.poll(0)

    def is_answered(self) -> bool:
        """Whether a response has begun, or the node has closed; does not block."""
        if self.is_open():
            return False
        from .connections.tls import receive_at_once

        early = receive_at_once(self._socket, PIECE_BYTES)
        self._early_bytes = early or b""
        return early is not None

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class Stopped(Exception):
    """Ends the thread of a mirror after ``WatchStream.stop`` was called."""


class WatchStream:
    """Performs the blocking I/O of a change feed, on a dedicated connection."""

    def __init__(
        self,
        perform: Callable[[Action], Outcome],
        connect: Callable[[NodeAddress, float], BlockingConnection],
    ) -> None:
        """
        Begin without a connection; the feed's first ``Listen`` action opens one.

        :param perform: performs all actions other than ``Listen`` and ``Receive``.
        """
        self._perform_other = perform
        self._connect = connect
        self._connection: BlockingConnection | None = None
        self._is_stopped = False

    def run(self, actions: StreamActions[_T]) -> _T:
        """
        Perform the I/O actions that a change feed yields, and return their result.

        :raises Stopped: if another thread has called ``stop``.
        """
        return run(actions, self._perform)

    def stop(self) -> None:
        """Make ``run``, in another thread, raise ``Stopped`` within 10 s."""
        self._is_stopped = True

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _perform(self, action: StreamAction) -> StreamOutcome:
        if self._is_stopped:
            raise Stopped
        if not isinstance(action, Listen | Receive):
            return self._perform_other(action)
        try:
            if isinstance(action, Receive):
                assert self._connection is not None
                return self._connection.receive(action.limit_s)
            self.close()
            self._connection = self._connect(action.node, action.limit_s)
            self._connection.send(action.request)
        except OSError as error:
            return NoResponse(reason(error))
        return None


def run(
    actions: Generator[_Action, _Outcome, _T], perform: Callable[[_Action], _Outcome]
) -> _T:
    """Perform the I/O actions that a generator yields, and return its result."""
    try:
        action = next(actions)
        while True:
            action = actions.send(perform(action))
    except StopIteration as end:
        result: _T = end.value
        return result
