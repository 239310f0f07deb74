"""The node's own parser and that of twisted.web lead to the same answers."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import Any, NamedTuple

from hypothesis import event, example, given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.support.peers.peer_case import ANSWER, ASK, KEY
from tests.support.web.fakes import TAG, FakeOperations, match_of
from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.peers.envelope import Signer, peer_path
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.readers import SimpleReader

ME, PEER = Name("10.0.0.21:8080"), Name("10.0.0.22:8080")
PEER_PATH = peer_path(PROTOCOL_VERSION)
TOKEN = FakeOperations().token().encode()
JSON = b"Content-Type: application/json"
UNCHANGED = f'If-None-Match: "{TAG}"'.encode()
HEADERS = [
    *(b"Host: 10.0.0.21:8080", b"host:x", b"Accept: */*", b"X-Empty:", b"x: a\tb  "),
    *(JSON, b"Content-Type: application/x-www-form-urlencoded", b"content-type: a/b"),
    *(b"KVS-Causal-Payload: " + TOKEN, b"kvs-causal-payload: " + TOKEN),
    *(b"KVS-Causal-Payload: v1.x", b"Content-Encoding: gzip", b"Cookie: a=b; c"),
    *(b"Connection: keep-alive", b"Connection: close", b"Connection: Keep-Alive, x"),
    *(b"Expect: 100-continue", b"Upgrade: h2c", b"Transfer-Encoding: identity"),
    *(
        b"no colon",
        b"bad name: x",
        b" folded",
        b"X: \xe4",
        b"X: \x00",
        b": x",
        b"X : y",
    ),
    *(b"Content-Length: 1", b"Content-Length: +1", b"Content-Length: " + b"9" * 20),
    *(UNCHANGED, b"If-None-Match: *", b"If-Match: *", b"If-Match: x", b"KVS-Acks: 2"),
    *(b"KVS-Acks: 0", b"Idempotency-Key: 7", b"idempotency-key: 7 8"),
]
PATHS = [
    *(b"/kv-store/a", b"/kv-store/a", b"/kv-store/a%20b//", b"/kv-store/%ff"),
    *(b"/kv-store/", b"/kv-store/a?causal_payload=" + TOKEN, b"/kv-store/a?x=%"),
    *(b"/kv-store/get_node_details", b"/kv-store/update_view?type=add"),
    *(b"/kv-store/get_partition_id", b"/kv-store/\xe4", b"/kv-store/a b", b"*", b"/"),
    *(b"/health/live", b"/nothing", b"http://h/kv-store/a", PEER_PATH.encode()),
    *(b"/v1/batch", b"/v1/nothing"),
]
BODIES = [
    *(b"", b"val=1", b"val=a+b&causal_payload=" + TOKEN, b"val=%", b"x" * 70_000),
    *(b'{"val": {"a": [1, null]}}', b'{"val": 1', b"ip_port=10.0.0.23:80"),
]
BATCHES = [
    *(b'{"writes":[{"key":"a","value":1}]}', b'{"writes":[]}', b"", b"writes"),
    b'{"writes":[{"key":"b","deleted":true},{"key":"c","if_none_match":"*"}]}',
    b'{"causal_payload":"%b","writes":[{"key":"a/b","value":null}]}' % TOKEN,
    b'{"writes":[{"key":"a","value":1},{"key":"a","value":2}]}',
    b'{"writes":[{"key":"a","value":"%b"}]}' % (b"x" * 70_000),
]


class Peers(FakeOperations):
    """A node that answers peers, too."""

    def answer_peer(
        self,
        sender: Name,
        boot_id: int,
        request: PeerRequest,
        *,
        version: int,
        asker_left: Callable[[], bool],
    ) -> Deferred[PeerAnswer]:
        """Record the request, and answer."""
        self.calls.append((sender, boot_id, request))
        return succeed(ANSWER)


class Seen(NamedTuple):
    """What a client has received, and the calls of its node."""

    answers: bytes
    closed: bool
    calls: list[tuple[Any, ...]]


def ask(pieces: list[bytes]) -> Seen:
    """Send pieces over one connection to a new node."""
    node, clock, transport = Peers(), Clock(), StringTransport()
    node.values["a"] = b"1"
    signer = Signer(me=ME, boot_id=1, keys=[KEY])
    gate = PeerGate(signer=signer, codec=Codec(), clock=clock)
    state = PortState(Settings(), clock)
    match = match_of(node, gate=gate, live=lambda _: Answer(200, b"alive"))
    site = HttpPort(match, state=state, gate=gate, reactor=clock)
    channel = site.buildProtocol(None)
    channel.makeConnection(transport)
    site.common_lines = "Date: today\r\n"
    for piece in pieces:
        channel.dataReceived(piece)
        clock.advance(0)
    return Seen(transport.value(), transport.disconnecting, node.calls)


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    """Draw a request, mostly one that makes sense."""
    method = draw(
        st.sampled_from([b"GET", b"PUT", b"DELETE", b"POST", b"HEAD", b"get"])
    )
    path, body = draw(st.sampled_from(PATHS)), draw(st.sampled_from(BODIES))
    version = draw(st.sampled_from([b"1.1"] * 8 + [b"1.0", b"2.0"]))
    headers = draw(st.lists(st.sampled_from(HEADERS), max_size=4))
    length = b"Content-Length: %d" % len(body)
    headers.insert(draw(st.integers(0, len(headers))), length)
    lines = [b"%b %b HTTP/%b" % (method, path, version), *headers, b"", body]
    return b"\r\n".join(lines)


@st.composite
def batches(draw: st.DrawFn) -> bytes:
    """Draw a batch, good or bad."""
    body = draw(st.sampled_from(BATCHES))
    query = draw(st.sampled_from([b""] * 3 + [b"?causal_payload=" + TOKEN, b"?x=1"]))
    headers = [JSON, b"Content-Length: %d" % len(body)]
    headers += draw(st.lists(st.sampled_from(HEADERS), max_size=1))
    return b"\r\n".join([b"POST /v1/batch%b HTTP/1.1" % query, *headers, b"", body])


@st.composite
def messages(draw: st.DrawFn) -> bytes:
    """Draw a message of a peer, sometimes a forged one."""
    key = draw(st.sampled_from([KEY, KEY, b"another secret"]))
    receiver = draw(st.sampled_from([ME, ME, PEER]))
    signer, body = Signer(me=PEER, boot_id=7, keys=[key]), Codec().encode(ASK)
    _, header = signer.sign_request(receiver, body, nonce=b"n" * 16)
    sent = draw(st.sampled_from([body, body, body[:-1] + b"?"]))
    head = f"POST {PEER_PATH} HTTP/1.1\r\nContent-Length: {len(body)}\r\n".encode()
    return head + b"KVS-Peer: " + header + b"\r\n\r\n" + sent


class BothParsersTests(SynchronousTestCase):
    """The same requests, read by each of the two parsers."""

    @given(
        st.lists(requests() | batches() | messages(), min_size=1, max_size=3),
        st.lists(st.integers(0, 400), max_size=2),
        st.booleans(),
    )
    @example([b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n", b"GET /"], [], True)
    def test_answers_are_the_same(
        self, sent: list[bytes], cuts: list[int], together: bool
    ) -> None:
        """Both parsers lead to the same answer, byte for byte."""
        pieces, others = [], []
        for request in [b"".join(sent)] if together else sent:
            event(f"simple: {SimpleReader().feed(request) is not None}")
            places = sorted({0, *cuts, len(request)})
            parts = [request[a:b] for a, b in pairwise(places)]
            parts = [part for part in parts if part]
            pieces += parts
            # twisted.web parses each head that does not arrive as a whole.
            others += [parts[0][:1], parts[0][1:], *parts[1:]]
        self.assertEqual(ask(pieces), ask([piece for piece in others if piece]))

    def test_an_unchanged_value_has_no_body(self) -> None:
        """A 304 has neither a length nor a type, and the next answer follows it."""
        wanted = b"GET /kv-store/a HTTP/1.1\r\n%b\r\n\r\n" % UNCHANGED
        for pieces in ([wanted, wanted], [wanted[:9], wanted[9:], wanted]):
            seen = ask(pieces)
            first, second, rest = seen.answers.split(b"\r\n\r\n")
            self.assertEqual(first, second)
            self.assertEqual(rest, b"")
            self.assertTrue(first.startswith(b"HTTP/1.1 304 Not Modified\r\n"))
            self.assertIn(f'ETag: "{TAG}"'.encode(), first)
            self.assertNotIn(b"content-", first.lower())
            self.assertEqual(len(seen.calls), 2)
