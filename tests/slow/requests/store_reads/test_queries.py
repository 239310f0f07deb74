"""Lists of keys, versions, binary values and staleness in a cluster."""

from __future__ import annotations

import random
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Actor, Dot, Name
from twisted_kvs.core.messages.options import NO_OPTIONS, ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import Binary, pack
from twisted_kvs.requests.feed.waiters import PAUSE_MAX_S, FeedWaiters
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.store_reads.listing_throttle import (
    TIME_RATIO,
    ListingThrottle,
)
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.wall_clock import WallClock
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

PROXY = 3
MIB = 2**20


class LookupCase(ClusterCase):
    """A cluster that gets requests without a payload."""

    def look(
        self, node: int, operation: Operation, key: str = "", **options: Any
    ) -> Any:
        """Return the fields of an answer."""
        asked = RequestOptions(read=ReadOptions(**options))
        answering = Answers(self.node(node)).list_entries(
            operation, key, EMPTY_PAYLOAD, asked
        )
        answer = self.cluster.wait(answering)
        self.answer = answer
        self.assertEqual(answer.body[-2:], b"}\n", "a line for those who use curl")
        return msgspec.json.decode(answer.body)

    def keys(self, node: int, **selection: Any) -> list[str]:
        """Return the keys on a page."""
        fields = self.look(node, Operation.KEYS, selection=Selection(**selection))
        return [one["key"] for one in fields["keys"]]

    def read(self, node: int, key: str, options: RequestOptions = NO_OPTIONS) -> Answer:
        """Read a key."""
        answer = Answers(self.node(node)).get(key, EMPTY_PAYLOAD, options)
        return self.cluster.wait(answer) if isinstance(answer, Deferred) else answer

    def put(self, node: int, key: str, value: bytes) -> Dot:
        """Write a key; return the dot."""
        put = Answers(self.node(node)).put(key, value, EMPTY_PAYLOAD)
        headers = dict(self.cluster.wait(put).headers)
        actor, _, counter = headers["KVS-Dot"].rpartition(":")
        return Actor(actor), int(counter)


class ListTests(LookupCase):
    """``GET /v1/keys``."""

    def test_any_node_lists_keys(self) -> None:
        """Replicas and proxies list the same keys."""
        self.start()
        for key in ("b", "a", "c/1"):
            self.put(0, key, b"1")
        self.cluster.wait(Answers(self.node(1)).delete("b", EMPTY_PAYLOAD))
        self.cluster.advance(1)
        for node in range(4):
            self.assertEqual(self.keys(node), ["a", "c/1"])
        self.assertEqual(self.keys(PROXY, keys=("b", "a")), ["b", "a"])

    def test_page_that_lacks_what_its_writes_depend_on_is_stale(self) -> None:
        """A page with the new "b" is stale if it lacks the "a" written before it."""
        self.start(2, k=2)
        client = self.client()
        client.put(self.names[0], "a", "old")
        self.cluster.advance(1)
        self.simulation.injector.partition(0b01)
        client.put(self.names[0], "a", "new")
        client.put(self.names[1], "b", "after the new a")
        self.keys(1)
        self.assertIn(("KVS-Stale", "true"), self.answer.headers)
        self.cluster.network.heal()
        self.cluster.advance(1)
        self.keys(1)
        self.assertNotIn(("KVS-Stale", "true"), self.answer.headers)

    def test_too_much_at_once_is_an_answer(self) -> None:
        """A proxy returns the replica's 413 and does not ask the other replicas."""
        self.start()
        for key in ("a", "b"):
            self.put(0, key, b"1" * MIB)
        self.cluster.advance(1)
        fields = self.look(PROXY, Operation.KEYS, selection=Selection(keys=("a", "b")))
        self.assertEqual((self.answer.status, fields["code"]), (413, "too_large"))


class VersionsTests(LookupCase):
    """``GET /v1/versions/KEY``."""

    def fate(self, node: int, dot: Dot) -> tuple[str, list[int]]:
        """Ask for the state of a write to "k", and the nodes that have it."""
        write = self.look(node, Operation.VERSIONS, "k", dot=dot)["write"]
        return write["fate"], write["held_by"]

    def test_conflict_is_explained(self) -> None:
        """The winner of two concurrent writes is listed first, with the reason."""
        self.start(2, k=2)
        self.simulation.injector.partition(0b01)
        left = self.put(0, "k", b'"left"')
        self.cluster.advance(0.5)
        self.assertEqual(self.fate(1, left), ("unknown", []))
        right = self.put(1, "k", b'"right"')
        self.simulation.injector.heal()
        self.cluster.advance(5)
        fields = self.look(0, Operation.VERSIONS, "k")
        self.assertEqual(fields["decided_by"], "timestamp")
        self.assertEqual(
            [
                (one["value"], one["node_id"], one["shown"])
                for one in fields["versions"]
            ],
            [("right", 1, True), ("left", 0, False)],
        )
        self.assertEqual(self.fate(0, left), ("hidden", [0, 1]))
        self.assertEqual(self.fate(0, right), ("shown", [0, 1]))
        self.assertEqual(dict(self.read(0, "k").headers)["KVS-Siblings"], "2")
        self.put(0, "k", b'"new"')
        self.assertEqual(self.fate(0, right), ("replaced", [0, 1]))
        fields = self.look(0, Operation.VERSIONS, "k")
        self.assertIsNone(fields["decided_by"])

    def test_node_without_a_view(self) -> None:
        """A single node that has no view is listed as the holder of its writes."""
        self.start(1, k=1)
        self.names = [Name("10.0.0.9:8080")]
        self.cluster.start_alone(self.names[0])
        self.assertEqual(self.fate(0, self.put(0, "k", b"1")), ("shown", [0]))

    def test_deleted_and_absent_keys(self) -> None:
        """A deletion is a version; a key that was never written has none."""
        self.start(1, k=1)
        self.put(0, "k", b"1")
        self.cluster.wait(Answers(self.node(0)).delete("k", EMPTY_PAYLOAD))
        fields = self.look(0, Operation.VERSIONS, "k")
        self.assertIsNone(fields["etag"])
        self.assertTrue(fields["versions"][0]["deleted"])
        self.assertEqual(self.look(0, Operation.VERSIONS, "x")["versions"], [])


class BytesTests(LookupCase):
    """Binary values."""

    def test_large_binary_value_passes_a_proxy(self) -> None:
        """12 MiB of random bytes are returned unchanged, raw and in base64."""
        self.start(value_bytes_max=16 * MIB)
        content = random.Random(1).randbytes(12 * MIB)
        write = Write("k", pack(Binary("image/jpeg", content)))
        put = Answers(self.node(PROXY)).change(Operation.PUT, (write,), EMPTY_PAYLOAD)
        self.assertEqual(self.cluster.wait(put).status, 201)
        bare = self.read(PROXY, "k", RequestOptions(read=ReadOptions(bare=True)))
        self.assertEqual((bare.content_type, bare.body), ("image/jpeg", content))
        self.assertIn("Content-Security-Policy", dict(bare.headers))
        shown = self.read(PROXY, "k")
        self.assertEqual(dict(shown.headers)["KVS-Encoding"], "base64")
        fields = msgspec.json.decode(shown.body, type=dict[str, msgspec.Raw])
        self.assertEqual(msgspec.json.decode(fields["value"], type=bytes), content)

    def test_json_values_come_bare(self) -> None:
        """A raw read returns a string as text, and any other value as JSON."""
        self.start(1, k=1)
        for value, media_type, body in (
            (rb'"a\n\u00e4"', "text/plain; charset=utf-8", "a\nä".encode()),
            (b'{"a": 1}', "application/json", b'{"a": 1}'),
        ):
            self.put(0, "k", value)
            answer = self.read(0, "k", RequestOptions(read=ReadOptions(bare=True)))
            self.assertEqual((answer.content_type, answer.body), (media_type, body))
        missing = self.read(0, "x", RequestOptions(read=ReadOptions(bare=True)))
        self.assertEqual(msgspec.json.decode(missing.body)["code"], "not_found")


class StalenessTests(LookupCase):
    """``KVS-Max-Staleness`` (R25)."""

    def staleness(self, limit_s: float, node: int = 0) -> tuple[float, bool]:
        """Read with a limit; return the staleness, and whether it is flagged."""
        headers = dict(
            self.read(node, "k", RequestOptions(max_staleness_s=limit_s)).headers
        )
        return float(headers["KVS-Staleness"]), "KVS-Stale" in headers

    def test_read_includes_what_another_node_has_just_acknowledged(self) -> None:
        """With a limit of 0, a read includes a write that its node did not have yet."""
        self.start(2, k=2)
        self.simulation.injector.partition(0b01)
        self.put(1, "k", b"1")
        self.cluster.network.heal()
        self.assertEqual(self.read(0, "k").status, 404)
        answer = self.read(0, "k", RequestOptions(max_staleness_s=0))
        self.assertEqual(answer.status, 200)

    def test_a_proxy_that_has_dropped_its_writes(self) -> None:
        """
        Reads are not stale, although the proxy has dropped writes that it acknowledged.
        """
        self.start(2, k=1)
        self.simulation.injector.partition(0b01)
        self.put(1, "k", b"1")
        self.cluster.network.heal()
        proxy = self.cluster.nodes[self.names[1]].replica
        self.assertTrue(
            self.cluster.advance(60, until=lambda: bool(proxy.durable.dropped))
        )
        for _ in range(5):
            self.assertFalse(self.staleness(0)[1])

    def test_staleness_grows_while_a_member_is_unreachable(self) -> None:
        """The read does not wait, and reports how long the member was not reached."""
        self.start()
        self.assertFalse(self.staleness(0, PROXY)[1])
        self.simulation.injector.partition(0b0100)
        self.cluster.advance(10)
        began = self.cluster.clock.seconds()
        late_s, stale = self.staleness(1)
        self.assertLess(self.cluster.clock.seconds() - began, 0.05)
        self.assertTrue(stale)
        self.assertGreater(late_s, 9)
        self.assertFalse(self.staleness(60)[1])

    def test_staleness_includes_a_pause_of_the_virtual_machine(self) -> None:
        """The pause counts, although the monotonic clock does not include it."""
        self.start(2, k=2)
        process = self.cluster.processes[0]
        self.cluster.pause(process, frozen=True)
        self.cluster.advance(20)
        self.simulation.injector.partition(0b01)
        self.cluster.resume(process)
        self.assertGreater(self.staleness(60)[0], 19)


def make_pace(clock: Clock, busy: float) -> ListingThrottle:
    """Return the pace of a node whose event loop uses a part of a core."""
    runtime = Runtime(
        me=Name("10.0.0.1:80"),
        boot_id=1,
        settings=Settings(),
        clock=clock,
        wall_clock=WallClock(lambda: 0, clock.seconds),
        cpu_s=lambda: clock.seconds() * busy,
        rng=random.Random(1),
    )
    return ListingThrottle(runtime, InFlight(runtime))


class PaceTests(SynchronousTestCase):
    """The pace of pages while the event loop is busy, and while it is idle."""

    def wait(self, busy: float) -> float:
        """Return how long the second page waits if the loop uses a part of a core."""
        clock = Clock()
        throttle = make_pace(clock, busy)
        for _ in range(2):
            began = clock.seconds()
            turn = Deferred.fromCoroutine(throttle.wait())
            while not turn.called:
                clock.advance(0.001)
            throttle.charge(0.01)
        return clock.seconds() - began

    def test_pages_get_a_tenth_of_a_busy_loop(self) -> None:
        """A busy event loop delays the next page, but an idle one does not."""
        self.assertLess(self.wait(0.1), 0.002)
        self.assertAlmostEqual(self.wait(0.9), 0.01 / TIME_RATIO)


class LiveTests(ClusterCase):
    """Readers that wait for changes while another reader gets a long list."""

    def test_long_list_does_not_delay_changes(self) -> None:
        """A change is sent at once, even while another reader gets a long list."""
        self.start(1, k=1)
        clock = Clock()
        replica = self.node(0).replica
        live = FeedWaiters(clock, replica, make_pace(clock, busy=0.1))

        def read_page(_: object) -> None:
            clock.advance(0.01)
            live.wait_to_read().addCallback(read_page)

        live.wait_to_read().addCallback(read_page)
        for _ in range(100):
            clock.advance(0.001)
        waiting = live.wait("k", None, 10)
        live.changed(["k"])
        began = clock.seconds()
        while not waiting.called:
            clock.advance(0.001)
        self.assertLess(clock.seconds() - began, PAUSE_MAX_S + 0.05)
        live.stop()
