"""The law that a client cannot tell a proxy from a replica, at either port."""

from __future__ import annotations

import re
from collections.abc import Callable

import msgspec
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection, WatchOptions, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.values import JSON, OCTETS, TEXT, Binary, from_stored, pack
from twisted_kvs.limits.admission import PortState
from twisted_kvs.node import Node
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

NAMES = [Name(f"10.0.0.{number}:8080") for number in (1, 2, 3)]
VALUES = st.one_of(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.text(), st.lists, max_leaves=3
    ).map(msgspec.json.encode),
    st.builds(Binary, st.sampled_from([JSON, TEXT, OCTETS]), st.binary()).map(pack),
)
_OF_THE_MOMENT = re.compile(rb'"(causal_payload|checkpoint)":"[^"]*"')


def comparable(answer: Answer) -> Answer:
    """Leave out the payloads, which count the answers of a node."""
    headers = dict(answer.headers)
    headers.pop("KVS-Causal-Payload", None)
    body = _OF_THE_MOMENT.sub(b"", answer.body)
    return answer._replace(body=body, headers=tuple(headers.items()))


class ProxyTests(SynchronousTestCase):
    """Two replicas and a proxy."""

    speaks = PROTOCOL_VERSION
    """The newest protocol version of the first replica."""

    def setUp(self) -> None:
        self.cluster = SimulatedCluster(1, k=2)
        self.cluster.speaks[NAMES[0]] = self.speaks
        self.cluster.start(NAMES)
        self.cluster.advance(3)
        _, self.replica, self.proxy = self.cluster.nodes.values()
        self.assertEqual(self.proxy.protocol.version, self.speaks)

    def connect(self, node: Node) -> SimulatedRedisClient:
        """Connect a Redis client."""
        state = PortState(node.settings, node.runtime.clock)
        return SimulatedRedisClient(self.cluster, RedisPort(node, state=state))

    def write(self, node: Node, *writes: Write, name: str = "") -> Answer:
        """Write one key, or a batch."""
        operation = Operation.PUT if writes[0].value else Operation.DELETE
        operation = Operation.BATCH if len(writes) > 1 else operation
        options = RequestOptions(id=name)
        changing = Answers(node).change(operation, writes, EMPTY_PAYLOAD, options)
        answer = self.cluster.wait(changing)
        self.cluster.advance(0.1)
        return answer

    def over_http(self, node: Node) -> list[object]:
        """Read the key in every way."""
        answers, wait = Answers(node), self.cluster.wait
        found = [wait(answers.get("k", EMPTY_PAYLOAD))]
        etag = dict(found[0].headers).get("ETag", "").strip('"')
        for options in (
            RequestOptions(read=ReadOptions(bare=True)),
            RequestOptions(read=ReadOptions(unless=(etag,))),
        ):
            found.append(wait(answers.get("k", EMPTY_PAYLOAD, options)))
        for selection in Selection(), Selection(keys=("k", "x"), values=False):
            options = RequestOptions(read=ReadOptions(selection=selection))
            found.append(
                wait(answers.list_entries(Operation.KEYS, "", EMPTY_PAYLOAD, options))
            )
        options = RequestOptions()
        found.append(
            wait(answers.list_entries(Operation.VERSIONS, "k", EMPTY_PAYLOAD, options))
        )
        feed = wait(answers.watch(WatchOptions(), EMPTY_PAYLOAD, ends=True)).pieces
        found.append(Answer(200, wait(ensureDeferred(feed.next())) or b""))
        feed.close()
        return [comparable(answer) for answer in found]

    def over_redis(self, node: Node) -> list[object]:
        """Read the key with every command."""
        ask = self.connect(node).ask
        commands = "GET", "STRLEN", "TYPE", "EXISTS", "PEXPIRETIME", "KEYS"
        return [*[ask(name, "k") for name in commands], ask("MGET", "k", "x")]

    def assert_same(self, read: Callable[[Node], list[object]]) -> None:
        """Check that both nodes answer alike."""
        self.assertEqual(read(self.proxy), read(self.replica))

    def test_every_kind_of_value(self) -> None:
        """Both show a value alike, and a proxy's EXPIRE leaves it as it is."""

        @settings(max_examples=20)
        @given(VALUES)
        @example(pack(Binary(JSON, b'"abc"')))
        @example(pack(Binary(JSON, b'{"a": ')))
        @example(pack(Binary(TEXT, b"caf\xe9")))
        def law(value: bytes) -> None:
            self.write(self.proxy, Write("k", value))
            line = self.connect(self.proxy)
            self.assertEqual(line.ask("GET", "k"), from_stored(value))
            self.assertEqual(line.ask("EXPIRE", "k", 1000), 1)
            self.cluster.advance(0.1)
            [stored] = self.replica.replica.antichains.durable("k")
            self.assertEqual(stored.value, value)
            self.assert_same(self.over_http)
            self.assert_same(self.over_redis)

        law()

    def test_no_value(self) -> None:
        """Both answer alike for a key that was never written, and for a deleted one."""
        self.assert_same(self.over_http)
        self.write(self.proxy, Write("k", b"1"))
        self.assertEqual(self.write(self.proxy, Write("k")).status, 200)
        self.assertEqual(self.write(self.proxy, Write("k")).status, 404)
        self.assert_same(self.over_redis)

    def test_writes(self) -> None:
        """A proxy answers a write as the replica that has executed it."""
        batch = Write("x"), Write("k", b"2"), Write("y", None, (), checks_only=True)
        requests = (Write("k", b"1", ttl_s=9),), (Write("k", b"1", ()),), batch
        for name, writes in zip("abc", requests, strict=True):
            first = comparable(self.write(self.proxy, *writes, name=name))
            again = comparable(self.write(self.replica, *writes, name=name))
            self.assertEqual(first[:2], again[:2])
            self.assertEqual(
                dict(first.headers).get("ETag"), dict(again.headers).get("ETag")
            )

    def test_readiness(self) -> None:
        """A node names a master to Redis clients only while it is ready."""
        question = "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "kvs"
        self.assertIsNotNone(self.connect(self.proxy).ask(*question))
        self.cluster.wait(self.replica.update_view("remove", self.proxy.me))
        self.assertIn("removed", self.proxy.obstacle(draining=False) or "")
        self.assertIsNone(self.connect(self.proxy).ask(*question))


class UpdatingProxyTests(ProxyTests):
    """The tests of proxies also pass while a node of the last release runs."""

    speaks = PROTOCOL_MIN
