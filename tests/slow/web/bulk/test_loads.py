"""``POST /v1/bulk`` on real nodes in virtual time, and on one that is overloaded."""

from __future__ import annotations

import json
from base64 import b64encode
from gzip import compress
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.web.bulk.bulk_case import PATH, TYPE, BulkCase, put, text
from tests.support.web.fakes import (
    FakeOperations,
    RawClient,
    gate_of,
    match_of,
    no_link,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import Overloaded, StorageFull
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.core.messages.results import WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.limits.admission import PortState
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.web.bulk import loads
from twisted_kvs.web.bulk import window as load_window
from twisted_kvs.web.bulk.lines import LINE_BYTES_MAX, LineSplitter, parse_line
from twisted_kvs.web.bulk.loads import IN_FLIGHT, LONG_BYTES, RETRY_S
from twisted_kvs.web.bulk.window import PAUSE_S
from twisted_kvs.web.port.client_gate import ClientGate
from twisted_kvs.web.port.http_port import HttpPort


class LoadTests(BulkCase):
    """Complete loads."""

    def test_all_kinds_of_lines(self) -> None:
        """Lines write and delete keys; other lines and fields of feeds are ignored."""
        self.client().put(self.names[0], "old", "x")
        received = self.load(
            {"type": "reset"},
            {"type": "key", "etag": "e", "timestamp": "1.0", "node_id": 1, **put("a")},
            {"key": "bytes", "base64": "AAE=", "content_type": "image/png"},
            {"key": "null", "value": None, "siblings": 2},
            {"type": "checkpoint", "checkpoint": "c1.x", "live": True},
            {"key": "old", "deleted": True},
            {"key": "absent", "deleted": True},
        )
        self.assert_loaded(received, 4, 3)
        self.assertEqual((self.value("a"), self.value("old")), (1, None))

    def test_values_that_expire(self) -> None:
        """A line whose value has expired deletes the key."""
        self.client().put(self.names[0], "over", "x")
        received = self.load(
            put("over") | {"expires": "1600000000.5"},
            put("absent") | {"expires": "1600000000.5"},
            put("soon") | {"expires": "1900000000"},
            put("short") | {"ttl": 5},
        )
        self.assert_loaded(received, 3, 1)
        values = [self.value(key) for key in ("over", "soon", "short")]
        self.assertEqual(values, [None, 1, 1])
        self.cluster.advance(5)
        self.assertIsNone(self.value("short"))

    def test_sorted_windows(self) -> None:
        """Sorting keeps the order within a key, and all lines before a bad one."""
        self.patch(load_window, "EARLIER_LINES_PER_LINE", 1)
        lines = [put(f"k{n * 37 % 900}", n) for n in range(2700)]
        self.assert_ended(self.load(*lines, b"{", put("k0")), 2701, 2700)
        for n in range(1800, 2700, 50):
            self.assertEqual(self.value(f"k{n * 37 % 900}"), n)

    def test_a_key_in_several_lines(self) -> None:
        """The last line of a key wins, also if the load needs several batches."""
        lines = [put(f"k{n % 7}", n) for n in range(50)]
        self.assert_loaded(self.load(*lines), 50, 0)
        self.assertEqual([self.value(f"k{n}") for n in range(7)], [49, *range(43, 49)])

    def test_no_lines_and_no_last_line_break(self) -> None:
        """A load may be empty, and its last line needs no line break."""
        received = self.send(b"")
        self.assertEqual((received.status, received.json["lines"]), (200, 0))
        self.assert_loaded(self.send(text(put("a"), put("b"))[:-1]), 2, 0)

    def test_lines_that_editors_have_saved(self) -> None:
        """Empty lines, other line breaks and a byte-order mark change nothing."""
        mark = "\ufeff".encode()
        lines = b"%b\r\n\r\n%b\r\n \r\n\n" % (text(put("a"))[:-1], text(put("b"))[:-1])
        self.assert_loaded(self.send(mark + lines + mark + lines), 4, 6)
        self.assert_loaded(self.send(mark + text({"type": "reset"}, put("c"))), 1, 1)

    def test_a_client_that_pauses(self) -> None:
        """Lines are written soon after they arrive, so a live feed can be copied."""
        self.connection.send(b"POST", PATH, content_type=TYPE, content_length="1000")
        for n in range(3):
            self.connection.go_on(text(put("a", n)))
            self.cluster.advance(PAUSE_S + 0.2)
            self.assertEqual(self.value("a"), n)
        for n in range(20):
            # These pauses are shorter than the wait for more lines.
            self.connection.go_on(text(put("b", n)))
            self.cluster.advance(PAUSE_S / 2)
        self.assertGreater(self.value("b"), 10)

    def test_only_new_keys(self) -> None:
        """Keys with a value are skipped, but not those that the load has written."""
        self.client().put(self.names[0], "old", "x")
        self.client().put(self.names[0], "kept", "x")
        received = self.load(
            put("old"),
            put("new", 1),
            {"key": "kept", "deleted": True},
            put("new", 2),
            if_none_match="*",
        )
        self.assert_loaded(received, 2, 2)
        values = [self.value(key) for key in ("old", "new", "kept")]
        self.assertEqual(values, ["x", 2, "x"])


class ReplicaTests(LoadTests):
    """The same loads, sent to the replica."""

    loads_at = 0


class RestoreTests(BulkCase):
    """Lines of a backup, on a node that limits new values to 1000 bytes."""

    def line(self, value: str) -> bytes:
        """Return a line of the feed with these fields for its value."""
        return f'{{"type":"key","key":"a","etag":"e","node_id":0,{value}}}'.encode()

    def test_values_above_the_limit(self) -> None:
        """A stored value can be restored even if the node's limit is lower."""
        for value in (
            '"%s"' % ("x" * (VALUE_BYTES_MAX - 2)),
            '"%s"' % (r"\u0001" * 10**6),
            "[%s0]" % ("[[]]," * 1_100_000),
        ):
            with self.subTest(value=value[:10]):
                self.assert_loaded(self.load(self.line(f'"value":{value}')), 1, 0)
                self.assertEqual(self.value("a"), json.loads(value))
        content = b64encode(b"x" * 2**24).decode()
        line = self.line(f'"base64":"{content}","content_type":"a/b"')
        self.assert_loaded(self.load(line), 1, 0)

    def test_limits_of_the_protocol(self) -> None:
        """A value above the protocol's limits is refused, also from a backup."""
        for value, status in (
            ("1" * (VALUE_BYTES_MAX + 1), 413),
            ("1" * LINE_BYTES_MAX, 413),
            ("[" * 101 + "]" * 101, 400),
        ):
            with self.subTest(value=value[:10]):
                received = self.load(put("b"), self.line(f'"value":{value}'))
                self.assert_ended(received, 2, 1, status=status)


class EndTests(BulkCase):
    """Loads that end early."""

    def test_bad_lines(self) -> None:
        """Lines before a bad line are stored, lines after it are not."""
        for n, (bad, status, word) in enumerate(
            (
                (b'{"key": "half', 400, "JSON"),
                ('{"key": 1}'.encode("utf-16"), 400, "UTF-16"),
                ('{"key": 1}'.encode("utf-16-le"), 400, "UTF-16"),
                (compress(b""), 400, "compressed"),
                (b'{"key":"\xff","value":1}', 400, "UTF-8"),
                (b'{"key":"a","value":1,"value":2}', 400, "same name"),
                ({"key": "a"}, 400, "value"),
                ({"value": 1}, 400, "key"),
                (put("update_view"), 400, "reserved"),
                ({"type": "reset"}, 400, "obsolete"),
                ({"type": "other"}, 400, "type"),
                (put("a") | {"ttl": 0}, 400, "ttl"),
                (put("a") | {"if_match": "*"}, 400, "if_match"),
                (put("a", "x" * 1001), 413, "1000"),
                (put("a", "x" * Settings().small_body_bytes_max), 413, "line"),
            )
        ):
            with self.subTest(bad=bad):
                received = self.load(put(f"before{n}"), put("b"), bad, put("after"))
                self.assertIn(word, self.assert_ended(received, 3, 2, status=status))
                self.assertEqual(self.value(f"before{n}"), 1)
                self.assertIsNone(self.value("after"))

    def test_bugs(self) -> None:
        """A bug ends a load like a bad line does: the lines before it are stored."""

        def parse(line: bytes, **options: Any) -> object:
            return parse_line(line, **options) if b"bug" not in line else 1 // 0

        self.patch(loads, "parse_line", parse)
        self.assert_ended(self.load(put("a"), put("bug")), 2, 1, status=500)
        self.assertEqual(self.value("a"), 1)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_bad_headers(self) -> None:
        """A load with headers that it does not support is refused."""
        for status, headers in (
            (415, {"content_type": "application/json"}),
            (415, {"content_encoding": "gzip"}),
            (400, {"if_match": "*"}),
            (400, {"kvs_ttl": "60"}),
            (400, {"if_none_match": '"e"'}),
        ):
            received = self.load(put("a"), **headers)
            self.assertEqual(received.status, status, received.body)


class TokenTests(SynchronousTestCase):
    """Loads with access tokens."""

    def test_keys_and_rights(self) -> None:
        """All keys must be below the prefix; conditions need the right to read."""
        clock, token = Clock(), AccessToken("x", frozenset({"write"}), "a/", 10.0)
        site = HttpPort(
            match_of(FakeOperations()),
            state=PortState(Settings(), clock),
            gate=gate_of(),
            client_gate=ClientGate(lambda _: token, lambda: 0, no_link),
            reactor=clock,
        )
        client = RawClient.of(site)
        received = client.ask(b"POST", PATH, text(put("b/1")), content_type=TYPE)
        self.assertEqual((received.status, received.json["at"]), (403, 1))
        headers = {"content_type": TYPE, "if_none_match": "*"}
        received = client.ask(b"POST", PATH, text(put("a/1")), **headers)
        self.assertEqual(received.status, 403)
        # A library concerns all clients.
        token = AccessToken("x", frozenset({"read", "write"}), "a/", 10.0)
        line = text({"type": "library", "name": "a", "code": None})
        received = RawClient.of(site).ask(b"POST", PATH, line, content_type=TYPE)
        self.assertEqual(received.status, 403)


class RetryTests(SynchronousTestCase):
    """A node that cannot write at the moment."""

    def setUp(self) -> None:
        """Connect to the node."""
        self.node, self.clock = FakeOperations(), Clock()
        self.client = RawClient(match_of(self.node, clock=self.clock))

    def load(self) -> Any:
        """Send a line; return the answer, if there is one."""
        self.client.send(b"POST", PATH, text(put("a")), content_type=TYPE)
        return self.client.received()

    def test_overload(self) -> None:
        """The node retries a batch with the same id, and gives up after ``RETRY_S``."""
        self.node.failure = Overloaded("busy")
        self.assertIsNone(self.load())
        first = self.node.options.id
        for _ in range(100):
            self.clock.advance(0.1)
        self.assertGreater(len(self.node.calls), 5)
        self.assertEqual(self.node.options.id, first)
        self.clock.pump([1] * int(RETRY_S))
        received = self.client.received()
        assert received is not None
        self.assertEqual((received.status, received.json["at"]), (503, 1))

    def test_lost_client(self) -> None:
        """The node does not retry for a client that has left."""
        self.node.failure = Overloaded("busy")
        self.load()
        self.client.hang_up()
        self.clock.advance(RETRY_S)
        self.assertEqual((len(self.node.calls), self.clock.getDelayedCalls()), (1, []))

    def test_full_disk(self) -> None:
        """The node does not retry when its disk is full."""
        self.node.failure = StorageFull("full")
        received = self.load()
        self.assertEqual((received.status, received.json["at"]), (507, 1))

    def test_stalled_node(self) -> None:
        """A write that the node drops after a stall ends the load with its line."""
        self.node.failure = ClientLeft()
        self.load()
        self.clock.pump([1] * int(RETRY_S + 5))
        received = self.client.received()
        assert received is not None
        self.assertEqual((received.status, received.json["at"]), (503, 1))


class StopTests(SynchronousTestCase):
    """A node that stops during a load."""

    def test_buffered_lines(self) -> None:
        """The answer waits only for the batches in flight, and says where to resume."""
        node, clock = FakeOperations(), Clock()
        node.holds = True
        state = PortState(Settings(), clock)
        site = HttpPort(
            match_of(node, clock=clock), state=state, gate=gate_of(), reactor=clock
        )
        client = RawClient.of(site)
        lines = text(*(put(f"k{n}") for n in range(10 * WRITES_MAX)))
        client.send(b"POST", PATH, lines, content_type=TYPE)
        site.close(grace_s=1)
        for held in node.held[:IN_FLIGHT]:
            held.callback(
                WriteOutcome(executed=None, payload=EMPTY_PAYLOAD, fresh=True)
            )
        clock.advance(0)
        received = client.received()
        assert received is not None, "the load goes on"
        first_unwritten = IN_FLIGHT * WRITES_MAX + 1
        self.assertEqual((received.status, received.json["at"]), (503, first_unwritten))


class LongLineTests(SynchronousTestCase):
    """Lines that take much memory."""

    def test_one_at_a_time(self) -> None:
        """A load waits for up to ``RETRY_S`` while another one writes a long line."""
        node, clock = FakeOperations(), Clock()
        node.holds = True
        match = match_of(node, clock=clock)
        line = b'{"key":"a","etag":"e","value":"%b"}' % (b"x" * LONG_BYTES)

        def begin() -> RawClient:
            client = RawClient(match)
            length = str(len(line))
            client.send(b"POST", PATH, content_type=TYPE, content_length=length)
            client.go_on(line[:-1])
            return client

        clients = [begin() for _ in range(3)]
        for client in clients:
            client.go_on(line[-1:])
        self.assertEqual(len(node.held), 1)
        stored = WriteOutcome(executed=None, payload=EMPTY_PAYLOAD, fresh=True)
        node.held[0].callback(stored)
        self.assertEqual(len(node.held), 2)
        clock.advance(RETRY_S)
        answers = [client.received() for client in clients]
        statuses = [answer and answer.status for answer in answers]
        self.assertEqual(statuses, [200, None, 503])


class SplitterTests(SynchronousTestCase):
    """Splitting a body into lines."""

    def test_pieces_of_any_size(self) -> None:
        """The lines are the same however the body is cut into pieces."""
        body = b"a\n\nbcd\ne"
        for size in range(1, len(body) + 1):
            splitter, lines = LineSplitter(), []
            for start in range(0, len(body), size):
                lines += splitter.feed(body[start : start + size])
            self.assertEqual(lines + splitter.end(), [b"a", b"", b"bcd", b"e"])
