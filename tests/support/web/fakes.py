"""A fake node, and a client that sends raw bytes, for tests of the HTTP layer."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple, NoReturn

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Actor, Name
from twisted_kvs.core.errors import NotFound, NotServing, Unauthorized
from twisted_kvs.core.keys.ownership import KeyOwner
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.messages.options import NO_OPTIONS, RequestOptions
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest
from twisted_kvs.core.messages.requests import Operation, WatchOptions, Write
from twisted_kvs.core.messages.results import Listed
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload, PayloadCodec
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.node import Node
from twisted_kvs.operators.view_changes import ViewResult
from twisted_kvs.peers.envelope import Signer
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.client_api import ClientApi
from twisted_kvs.web.dispatch import Dispatcher
from twisted_kvs.web.link_api import LinkApi
from twisted_kvs.web.operators.health_api import HealthApi
from twisted_kvs.web.operators.operator_api import OperatorApi
from twisted_kvs.web.peer_api import PeerApi
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.request import Match
from twisted_kvs.web.port.request import Operation as RouteOperation

WALL_US = 1_700_000_000_000_000
"""The wall-clock time of the HTTP layer."""
ACTOR = Actor("10.0.0.21:8080#0123456789abcdef")
TAG = "9c1f0b7e"
"""The ETag of every value."""


class FakeOperations:
    """
    A node as the HTTP layer sees it: keeps values in a dict and records calls.

    A test may set ``failure``, with which each Deferred fails; ``raises``, which each
    call raises; or ``holds``, so that the test itself fires the Deferreds in ``held``.
    """

    def __init__(self, settings: Settings | None = None) -> None:
        self._settings = settings or Settings()
        self._payloads = PayloadCodec(Secrets([DEFAULT_SECRET]))
        self.tokens = self._payloads
        self.members = SimpleNamespace(
            is_replica=True, replicas=lambda: ["10.0.0.21:8080"]
        )
        self.runtime = SimpleNamespace(key_owner=KeyOwner())
        self.reads = self.writes = self
        self.calls: list[tuple[Any, ...]] = []
        self.values: dict[str, bytes] = {}
        self.failure: Exception | None = None
        self.raises: Exception | None = None
        self.holds = False
        self.written: tuple[Write, ...] = ()
        self.options = NO_OPTIONS
        """The options of the last request."""
        self.held: list[Deferred[Any]] = []
        self.cancelled = 0

    @property
    def settings(self) -> Settings:
        return self._settings

    @property
    def payloads(self) -> PayloadCodec:
        return self._payloads

    def token(self, counter: int = 1) -> str:
        """Return a payload as this node's answers have it."""
        return self._payloads.encode(Payload({ACTOR: counter}, 0))

    def get(
        self, key: str, payload: Payload, options: RequestOptions = NO_OPTIONS
    ) -> Deferred[Any]:
        self.calls.append(("get", key, payload))
        self.options = options
        value = self.values.get(key)
        if value is None:
            return self._answered(NotFound("there is no such key"))
        if TAG in options.read.unless:
            return self._answered(Answer(304, b"", (("ETag", f'"{TAG}"'),)))
        body = b'{"result":"success","value":%s}' % value
        return self._answered(Answer(200, body, (("KVS-Causal-Payload", "x"),)))

    def route_read(self, *_: object) -> Deferred[Listed]:
        """List the records of links for a bulk load: there are none."""
        return succeed(Listed(entries=[], folders=[], next=None, payload=EMPTY_PAYLOAD))

    def list_entries(
        self, operation: Operation, key: str, payload: Payload, options: RequestOptions
    ) -> Deferred[Any]:
        self.calls.append((operation, key, payload))
        self.options = options
        return self._answered(Answer(200, b'{"result":"success"}'))

    def watch(
        self, watch_options: WatchOptions, payload: Payload, *, ends: bool
    ) -> Deferred[Stream]:
        self.calls.append((watch_options, ends, payload))
        return fail(NotServing("no fake has a feed"))

    def change(
        self,
        operation: Operation,
        writes: tuple[Write, ...],
        payload: Payload,
        options: RequestOptions = NO_OPTIONS,
        client_left: object = None,
        *,
        waits: bool = False,
    ) -> Deferred[Any]:
        self.written, self.options = writes, options
        if operation is Operation.BATCH:
            self.calls.append(("batch", writes, payload))
            return self._answered(Answer(200, b'{"result":"success"}'))
        [write] = writes
        if write.value is None:
            return self.delete(write.key, payload)
        return self.put(write.key, write.value, payload)

    def put(self, key: str, value: bytes, payload: Payload) -> Deferred[Any]:
        self.calls.append(("put", key, value, payload))
        status = 200 if key in self.values else 201
        self.values[key] = value
        body = b'{"result":"success","node_id":0}'
        return self._answered(Answer(status, body, (("KVS-Dot", "d"),)))

    def delete(self, key: str, payload: Payload) -> Deferred[Any]:
        self.calls.append(("delete", key, payload))
        if self.values.pop(key, None) is None:
            return self._answered(NotFound("there is no such key"))
        body = b'{"result":"success","node_id":0}'
        return self._answered(Answer(200, body, (("KVS-Dot", "d"),)))

    def update_view(
        self, kind: str, name: Name, *, force: bool = False
    ) -> Deferred[Any]:
        self.calls.append(("update_view", kind, name))
        return self._answered(ViewResult(1, 2))

    def answer_peer(
        self,
        sender: Name,
        boot_id: int,
        request: PeerRequest,
        *,
        version: int,
        asker_left: Callable[[], bool],
    ) -> Deferred[PeerAnswer]:
        raise AssertionError("clients are no peers")

    def _answered(self, outcome: Any) -> Deferred[Any]:
        if self.raises is not None:
            raise self.raises
        if self.holds:
            held: Deferred[Any] = Deferred(self._note_cancelled)
            self.held.append(held)
            return held
        if self.failure is not None:
            return fail(self.failure)
        return fail(outcome) if isinstance(outcome, Exception) else succeed(outcome)

    def _note_cancelled(self, _held: Deferred[Any]) -> None:
        self.cancelled += 1


class Received(NamedTuple):
    """An answer as it came over the wire."""

    status: int
    headers: dict[str, str]
    """Names in lower case."""
    body: bytes

    @property
    def json(self) -> Any:
        """The body, parsed."""
        return json.loads(self.body)


def gate_of(name: str = "10.0.0.21:8080") -> PeerGate:
    """Return the gate that verifies messages to a node."""
    secrets = Secrets([DEFAULT_SECRET])
    signer = Signer(me=Name(name), boot_id=1, keys=secrets.peer_keys)
    return PeerGate(signer=signer, codec=Codec(), clock=Clock())


def match_of(
    node: Any,
    *,
    gate: PeerGate | None = None,
    clock: Clock | None = None,
    **operators: RouteOperation,
) -> Match:
    """Return the routes of a node; ``operators`` replace endpoints by name."""
    peers = PeerApi(node, gate=gate or gate_of())
    answers = Answers(node) if isinstance(node, Node) else node
    clients = ClientApi(node, answers, clock or Clock(), wall_us=lambda: WALL_US)
    unused: list[Any] = [None] * len(dataclasses.fields(OperatorApi))
    health = HealthApi(lambda: None, lambda: True)
    dispatcher = Dispatcher(
        clients, peers, health, LinkApi(None), OperatorApi(node, *unused[1:])
    )
    endpoints = dispatcher.endpoints
    for name, operation in operators.items():
        endpoints[name] = endpoints[name]._replace(operation=operation)
    return dispatcher.match


class RawClient:
    """
    A connection to a node's port, for requests that no HTTP library would send.

    Paths, for example, are sent byte for byte as given.
    """

    def __init__(self, match: Match, clock: Clock | None = None) -> None:
        clock = clock or Clock()
        state = PortState(Settings(), clock)
        self._ask(HttpPort(match, state=state, gate=gate_of(), reactor=clock))

    @classmethod
    def of(cls, site: HttpPort) -> RawClient:
        """Connect to an existing site."""
        client = cls.__new__(cls)
        client._ask(site)
        return client

    def _ask(self, site: HttpPort) -> None:
        self._site = site
        self._connect()

    def _connect(self) -> None:
        self._transport = StringTransport()
        self._channel = self._site.buildProtocol(None)
        self._channel.makeConnection(self._transport)

    def ask(
        self,
        method: bytes,
        path: bytes,
        body: bytes | None = None,
        **headers: str | bytes | list[str],
    ) -> Received:
        """
        Send a request and return its answer, which must arrive at once.

        :param headers: underscores in their names stand for hyphens.
        """
        self.send(method, path, body, **headers)
        received = self.received()
        assert received is not None, "there is no answer yet"
        return received

    def send(
        self,
        method: bytes,
        path: bytes,
        body: bytes | None = None,
        **headers: str | bytes | list[str],
    ) -> None:
        """Send a request; reconnect first if the last answer closed the connection."""
        last = self.received()
        if last is not None and last.headers.get("connection") == "close":
            self._connect()
        lines = [b"%s %s HTTP/1.1" % (method, path)]
        if "host" not in headers:
            lines.append(b"host: 10.0.0.21:8080")
        for name, value in headers.items():
            for one in value if isinstance(value, list) else [value]:
                raw = one if isinstance(one, bytes) else one.encode()
                lines.append(name.replace("_", "-").encode() + b": " + raw)
        if body is not None:
            lines.append(b"content-length: %d" % len(body))
        self._transport.clear()
        self.go_on(b"\r\n".join([*lines, b"", body or b""]))

    def go_on(self, data: bytes) -> None:
        """Send raw bytes, such as the rest of a body."""
        self._channel.dataReceived(data)

    def received(self) -> Received | None:
        """Return the answer to the last request, or None if there is none yet."""
        # Answers are sent at the end of the reactor's turn.
        clock: Any = self._site.reactor
        clock.advance(0)
        head, _, body = self._transport.value().partition(b"\r\n\r\n")
        if not head:
            return None
        first, *lines = head.decode().split("\r\n")
        headers = {}
        for line in lines:
            name, _, value = line.partition(": ")
            headers[name.lower()] = value
        return Received(int(first.split()[1]), headers, body)

    def hang_up(self) -> None:
        """Drop the connection."""
        self._channel.connectionLost(Failure(ConnectionDone()))


class ClientApiTestCase(SynchronousTestCase):
    """A node, its API, and a connection to it."""

    def setUp(self) -> None:
        self.node = FakeOperations()
        self.client = RawClient(match_of(self.node))

    def ask(
        self, method: str, path: str, body: str | bytes | None = None, **headers: Any
    ) -> Received:
        raw = body.encode() if isinstance(body, str) else body
        return self.client.ask(method.encode(), path.encode(), raw, **headers)

    def assert_refused(
        self, status: int, method: str, path: str, *body: Any, **headers: Any
    ) -> Received:
        """Check for an error in the contract's format, and no call of the node."""
        received = self.ask(method, path, *body, **headers)
        self.assertEqual(received.status, status, received.body)
        self.assert_error(received)
        self.assertEqual(self.node.calls, [])
        return received

    def assert_error(self, received: Received) -> None:
        self.assertEqual(set(received.json), {"result", "msg"})
        self.assertEqual(received.json["result"], "error")
        self.assertTrue(received.json["msg"])
        self.assertEqual(received.headers["content-type"], "application/json")

    def sees(self, body: str | bytes | None = None, **headers: Any) -> int:
        """Read a key; return the counter in the payload that the node was given."""
        self.node.calls.clear()
        path = "/kv-store/a" + headers.pop("query", "")
        self.ask("GET", path, body, **headers)
        [(_, _, payload)] = self.node.calls
        return sum(payload.vector.values())


def no_link(header: bytes) -> NoReturn:
    """Refuse the token of a link, at a port that has none."""
    raise Unauthorized("this node has no links")
