"""Every way into a node's store passes the door, as the architecture page says."""

from __future__ import annotations

import re

from tests.support.requests.tracing import traced
from tests.support.sources import PROJECT
from tests.support.web.fakes import RawClient
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.limits.admission import PortState
from twisted_kvs.requests import door
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)

PRIMARY, REPLICA, PROXY = 0, 1, 3
WAYS = (
    ("lone GET", PRIMARY, "GET {}"),
    ("lone read", PRIMARY, "STRLEN {}"),
    ("lone SET", PRIMARY, "SET {} v"),
    ("fast path", PRIMARY, "GET a; GET {}"),
    ("fast path", PRIMARY, "GET a; SET {} v"),
    ("direct read", REPLICA, "GET {}"),
    ("direct read", PROXY, "STRLEN {}"),
    ("forwarded SET", REPLICA, "SET {} v"),
    ("local query", PRIMARY, "MGET a {}"),
    ("local write", PRIMARY, "SET {} v XX"),
    ("local write", REPLICA, "PUT /kv-store/{}"),
    ("local GET", REPLICA, "GET /kv-store/{}"),
    ("batched GET", PROXY, "GET /kv-store/{}"),
    ("routed", PROXY, "PUT /kv-store/{}"),
    ("routed", REPLICA, "GET /v1/keys?key={}"),
    ("routed", REPLICA, "MGET a {}"),
    ("routed", REPLICA, "EVAL return(redis.call('GET',ARGV[1])) 0 {}"),
)
"""Requests for each row of the table, with the node that gets them."""


def section(title: str) -> str:
    """Return a section of the architecture page."""
    page = (PROJECT / "docs/internals/architecture.md").read_text("utf-8")
    return page.split(f"\n## {title}\n")[1].partition("\n## ")[0]


class DoorTests(MetricsCase):
    """Three replicas and a proxy, each with both ports."""

    def begin(self) -> None:
        self.start(4, 3)
        self.cluster.advance(3)
        self.http = [RawClient.of(self.port_of(at)) for at in range(4)]
        self.lines = []
        for node in map(self.node, range(4)):
            port = RedisPort(node, state=PortState(node.settings, node.runtime.clock))
            self.lines.append(SimulatedRedisClient(self.cluster, port))
            self.lines[-1].ask("MSET", "k", "v", "x", "v")
        self.cluster.advance(1)

    def succeeds(self, at: int, request: str) -> bool:
        """Send an HTTP request or a pipeline, and judge its last answer."""
        if "/" in request:
            self.client_of_port, (method, path) = (
                self.http[at],
                request.encode().split(),
            )
            return (
                self.ask(method, path, b"val=v" if method == b"PUT" else None).status
                == 200
            )
        line, replies = self.lines[at], list[object]()
        commands = [encode_command(*one.split()) for one in request.split(";")]
        line.protocol.dataReceived(b"".join(commands))
        while len(replies := [*replies, *line.received()]) < len(commands):
            self.cluster.advance(0.001)
        return not isinstance(replies[-1], RefusedCommand)

    def calls_of(self, at: int, request: str) -> list[str]:
        self.cluster.advance(0.2)
        with traced() as calls:
            self.assertTrue(self.succeeds(at, request.format("k")), request)
        return calls

    def test_table(self) -> None:
        """Each way runs the module and asks the questions that its row names."""
        self.begin()
        rows = dict(re.findall(r"(?m)^\| (.+?) \|.+?\| (`.*)", section("The ways in")))
        self.assertEqual(rows.keys(), {way for way, _, _ in WAYS})
        for way, at, request in WAYS:
            calls = self.calls_of(at, request)
            named = set(re.findall("`(.+?)`", rows[way]))
            self.assertEqual(named - set(calls), set(), request)
            is_routed = way in ("routed", "forwarded SET")
            self.assertEqual("Router.answer" in calls, is_routed, request)

    def test_planted_rule(self) -> None:
        """A rule in one line of the door holds on every way."""
        barred: list[str] = []
        self.patch(door.Door, "may_use", lambda _, key: key[:1] not in barred)
        self.begin()
        barred.append("x")
        for _, at, request in WAYS:
            self.calls_of(at, request)
            self.assertFalse(self.succeeds(at, request.format("x")), request)
            self.cluster.advance(2)  # A node skips a peer for a while after a refusal.
        self.assertEqual(self.ask(b"DELETE", b"/kv-store/xy").status, 400)

    def test_switch(self) -> None:
        """Without shortcuts, each command is a routed request of its own."""
        self.patch(door, "SHORTCUTS", False)
        self.begin()
        for _, at, request in WAYS:
            routed = self.calls_of(at, request).count("RoutingPolicy.new_route")
            self.assertEqual(routed, request.count(";") + 1, request)

    def test_walks(self) -> None:
        """A PUT, a SET and a pop run the modules that the page names, in its order."""
        self.begin()
        self.lines[PRIMARY].ask("RPUSH", "jobs", "a")
        for title, request in (
            ("A PUT", "PUT /kv-store/k"),
            ("A SET", "SET k v"),
            ("A pop", "LPOP jobs"),
        ):
            steps = "".join(re.findall(r"(?m)^(?:\d\.|  ) .*", section(title)))
            named = re.findall(r"`([\w/]+\.py)`", steps)
            self.assertGreater(len(named), 5)
            calls = iter(self.calls_of(PRIMARY, request))
            self.assertEqual([module for module in named if module in calls], named)

    def test_walks_of_reads(self) -> None:
        """Each kind of read runs the modules that the page names, in its order."""
        self.begin()
        walks = re.findall(r"(?m)(?:^\d\. .*\n)+", section("A read"))
        reads = (
            (PRIMARY, "GET k"),
            (REPLICA, "GET k"),
            (REPLICA, "GET /kv-store/k"),
            (PROXY, "GET /v1/keys?key=k"),
        )
        for walk, (at, request) in zip(walks, reads, strict=True):
            named = re.findall(r"`([\w/]+\.py)`", walk)
            calls = iter(self.calls_of(at, request))
            self.assertEqual([module for module in named if module in calls], named)
