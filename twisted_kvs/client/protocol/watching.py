"""
Follow the changes of a prefix, without I/O: streams, their checkpoints, reconnecting.

Like a call in ``session``, ``ChangeFeed.next`` is a generator of actions.  It also
yields ``Listen`` and ``Receive``, which a client performs on a connection that only
this feed uses.

Invariants:

* Changes are returned when their checkpoint has arrived.  The changes after the last
  checkpoint of a broken stream are dropped, and the next stream repeats them.
* Once a feed has returned a batch, it goes on for ever, on any node.  Only an answer
  that would be the same on all nodes ends it, such as an expired access token.
* A batch has whole values.  The stream has only the length of a large value, so the
  feed reads it before it returns the batch.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Generator, Mapping
from typing import Any, NamedTuple, TypeAlias, TypeVar

from twisted_kvs.client.arguments import Text, optional_text
from twisted_kvs.client.connections.http1 import BODY_BYTES_MAX, BadResponse, Response
from twisted_kvs.client.connections.nodes import NodeAddress
from twisted_kvs.client.connections.pool import CLOSED
from twisted_kvs.client.errors import NoNodeReached, NoReplicaReached
from twisted_kvs.client.results import (
    Changes,
    Found,
    Omitted,
    Value,
    decode_found,
    decode_json,
    decode_key,
    with_details,
)
from twisted_kvs.core.errors import FallbackSide, KVSError, Unanswered

from .reading import read as read_whole
from .session import (
    ANSWER_S,
    NOT_EXECUTED,
    Action,
    Actions,
    Call,
    NoResponse,
    Outcome,
    Pause,
    Session,
    describe_failures,
    quote,
)

START_TIMEOUT_S = 8.0
"""Timeout for the start of a change feed.  A node may take 5 s to catch up with a
checkpoint before it answers."""
SILENT_S = 25.0
"""Nodes send a checkpoint every 10 s; a stream that is silent for longer is broken."""
PAUSE_S, PAUSE_MAX_S = 0.1, 10.0
"""The first and the highest limit, in seconds, of the random backoff before a change
feed reconnects.  The limit doubles each time all nodes have failed."""

_T = TypeVar("_T")


class Listen(NamedTuple):
    """Close the stream, connect to a node and send a request; the outcome is None."""

    node: NodeAddress
    request: bytes
    limit_s: float


class Receive(NamedTuple):
    """Wait for bytes of the stream; the outcome is empty at its end."""

    limit_s: float


StreamAction: TypeAlias = Action | Listen | Receive
StreamOutcome: TypeAlias = Outcome | bytes
StreamActions: TypeAlias = Generator[StreamAction, StreamOutcome, _T]


class ChangeFeed:
    """A resumable reader of the change feed for one prefix, without I/O."""

    def __init__(
        self,
        session: Session,
        prefix: Text,
        *,
        since: str | None,
        values: bool,
        whole: bool = True,
        read: Callable[[dict[str, Value], bytes], Any] | None = None,
        extra_query: Mapping[str, str] | None = None,
    ) -> None:
        """
        Prepare a feed; it connects at the first call of ``next``.

        :param since: a checkpoint, or ``now``; None: begin with all keys.
        :param values: whether values are transferred, too.
        :param whole: False: large values are not read, and stay ``Omitted``.
        :param read: returns what ``Changes.keys`` has for a key, from the fields of its
            line and the line itself.
        :param extra_query: query parameters that only a backup needs.  If there are
            any, each name in ``Changes.keys`` starts with the number of its database.
        """
        self._decode = read or (lambda fields, _: decode_found(fields))
        # With ``read``, leave numbers as text: only the strings of such a line are
        # used, and Python refuses to convert long integers.
        self._parse_number = session.parse_number if read is None else str
        self._session = session
        self._prefix = session.prefix(prefix)
        self._since = optional_text("since", since)
        self._values, self._whole = values, whole
        self._extra_query = extra_query or {}
        self._has_checkpoint = False
        """Whether the feed has ever had a complete batch.  From then on, failed
        connections are retried without a time limit."""
        self._failure_count = 0
        """How many tries to connect failed since the last checkpoint; decides the
        backoff."""
        self._node: NodeAddress | None = None
        """The node that sends the current stream; None while there is no stream."""
        self._response = Response()
        self._partial_line = b""
        self._keys: dict[str, Found | None] = {}
        self._reset = False
        """Whether the node has restarted the feed since the last checkpoint, so that
        the next changes tell the caller to discard its copy."""
        self._ready_batches: deque[tuple[Changes, str]] = deque()
        """Batches of changes that are ready to return, with their causal payloads."""
        self._payload = ""
        """The last causal payload of this stream, which the next payload replaces."""

    def next(self) -> StreamActions[Changes]:
        """
        Wait for changes, however long it takes.

        :raises NoNodeReached: if no node answers, and none has answered this feed yet.
        :raises KVSError: if the nodes refuse the request.
        """
        nodes, now = self._session.nodes, self._session.now
        until = now() + self._session.timeout_s
        failures: dict[str, str] = {}
        turned_away = 0
        while True:
            node = self._node or (yield from self._session.choose(ANSWER_S))
            try:
                if self._ready_batches:
                    return (yield from self._take_batch())
                if self._node is None:
                    yield from self._listen(node)
                else:
                    yield from self._receive(SILENT_S)
            except FallbackSide as error:
                turned_away, limit = turned_away + 1, now() + self._session.timeout_s
                yield from self._session.find_side(node, error.rank, turned_away, limit)
            except (BadResponse, NoNodeReached, Unanswered, *NOT_EXECUTED) as error:
                self._node = None
                failures[node.url] = str(error)
                nodes.mark_failed(node)
                self._failure_count += 1
                if self._failure_count % len(nodes) == 0:
                    may_retry = nodes.has_answered and now() < until
                    if not (self._has_checkpoint or may_retry):
                        if isinstance(error, NoReplicaReached):
                            raise
                        raise NoNodeReached(
                            f"no node answers: {describe_failures(failures)}"
                        ) from None
                    nodes.look_up_again()
                yield Pause(pause_s(self._failure_count // len(nodes)))
            except KVSError:
                # Drop the stream, or the next call would miss its unread lines.
                self._node = None
                raise

    def _take_batch(self) -> Actions[Changes]:
        """Return the next batch with whole values; it stays ready if a read fails."""
        changes, payload = self._ready_batches[0]
        self._session.learn(payload, instead_of=(self._payload,), stale=changes.stale)
        self._payload = payload
        keys, is_ahead = dict(changes.keys), False
        for key, etag in self._omitted(changes).items():
            keys[key] = whole = yield from read_whole(self._session, key)
            is_ahead |= whole is None or whole.etag != etag
        self._ready_batches.popleft()
        if is_ahead:
            # Begin a new stream.  This one may have older states than those just read,
            # and a line for each change of a busy value, which would be read each time.
            self._ready_batches.clear()
            self._node, self._since = None, changes.checkpoint
        self._has_checkpoint, self._failure_count = True, 0
        return changes._replace(keys=keys)

    def _listen(self, node: NodeAddress) -> StreamActions[None]:
        """Begin a stream after the last checkpoint."""
        if not node.ip:
            raise NoNodeReached("unknown host, or no answer from the name server")
        session = self._session
        payload = yield from session.join(self._prefix)
        values = "" if self._values else "false"
        query = {"prefix": self._prefix, "since": self._since, "values": values}
        db = "" if session.db is None else str(session.db)
        query.update(self._extra_query, db=db)
        pairs = [f"{name}={quote(text)}" for name, text in query.items() if text]
        call = Call("GET", f"/v1/watch?{'&'.join(pairs)}".rstrip("?"))
        outcome = yield Listen(node, session.encode(call, node, payload), ANSWER_S)
        if isinstance(outcome, NoResponse):
            raise NoNodeReached(outcome.reason)
        self._response = response = Response()
        self._partial_line, self._keys, self._reset, self._payload = b"", {}, False, ""
        is_complete = False
        while not (response.status == 200 or is_complete):
            is_complete = yield from self._receive(START_TIMEOUT_S)
        if is_complete:
            answer = session.decode(call, node, response, tuple(payload.split(",")))
            if isinstance(answer, KVSError):
                raise answer
            session.accept(answer)
            raise BadResponse(f"answers {response.status}")
        session.nodes.note_answer()
        self._node = node

    def _receive(self, limit_s: float) -> StreamActions[bool]:
        """Read more bytes; return whether they complete an answer such as an error."""
        response = self._response
        piece = yield Receive(limit_s)
        if isinstance(piece, NoResponse):
            raise BadResponse(piece.reason)
        assert isinstance(piece, bytes)
        is_complete = response.feed(piece) if piece else response.end()
        if not (piece or is_complete):
            raise BadResponse(CLOSED)
        if response.status == 200:
            self._read(response.body if is_complete else response.take())
            if is_complete:
                raise BadResponse("the node has ended the stream")
        return is_complete

    def _read(self, text: bytes) -> None:
        *lines, self._partial_line = (self._partial_line + text).split(b"\n")
        if len(self._partial_line) > BODY_BYTES_MAX:
            raise BadResponse(f"a line has more than {BODY_BYTES_MAX} bytes")
        for line in filter(None, lines):
            fields = decode_json(line, parse_number=self._parse_number)
            if not isinstance(fields, dict):
                raise BadResponse("answers, but is not a node of this store")
            kind = fields.get("type")
            if kind == "key":
                db = f"{fields.get('db', 0)} " if self._extra_query else ""
                self._keys[db + decode_key(fields)] = self._decode(fields, line)
            elif kind == "reset":
                self._keys, self._reset = {}, True
            elif kind == "checkpoint":
                self._finish_batch(fields)

    def _finish_batch(self, fields: dict[str, Value]) -> None:
        stale = fields.get("stale", False)
        keys = self._keys
        if stale:
            keys = {
                key: with_details(
                    found._replace(stale=True), found.length, found.field_expires
                )
                if isinstance(found, Found)
                else found
                for key, found in keys.items()
            }
        self._since = fields["checkpoint"]
        changes = Changes(keys, self._reset, fields["live"], self._since, stale)
        self._ready_batches.append((changes, fields.get("causal_payload", "")))
        self._keys, self._reset = {}, False
        self._has_checkpoint |= not self._omitted(changes)

    def _omitted(self, changes: Changes) -> dict[str, str]:
        """Return the keys of a batch whose values must be read, with their ETags."""
        return {
            key: found.etag
            for key, found in (changes.keys.items() if self._whole else ())
            if isinstance(found, Found) and isinstance(found.value, Omitted)
        }


def pause_s(rounds: int) -> float:
    """
    Return the backoff after so many rounds in which all nodes have failed.

    It is random, so that the readers of a node that stops do not return all at once.
    """
    longest_s: float = min(PAUSE_S * 2.0 ** min(rounds, 30), PAUSE_MAX_S)
    return longest_s * os.urandom(1)[0] / 255
