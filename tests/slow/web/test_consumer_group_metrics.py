"""The metrics of consumer groups."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

from tests.support.web.access_case import NOW_S, SECRET, bearer
from tests.support.web.fakes import RawClient
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.core.auth.client_tokens import decode_header
from twisted_kvs.limits.admission import PortState
from twisted_kvs.requests.background import consumer_lag
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.service.auth_file import AuthFile
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient
from twisted_kvs.web.operators import consumer_group_metrics

LAG, PENDING = "kvs_consumer_group_lag_entries", "kvs_consumer_group_pending_entries"


class BacklogTests(MetricsCase):
    """A stream of three entries; the group g has got one, the group h none."""

    def begin(self, nodes: int = 1) -> None:
        """Start a cluster with that stream."""
        self.open(nodes, k=min(nodes, 3))
        self.cluster.advance(1)
        node = self.node(0)
        port = RedisPort(node, state=PortState(node.settings, node.runtime.clock))
        self.redis = SimulatedRedisClient(self.cluster, port).ask
        for _ in range(3):
            self.redis("XADD", "s", "*", "f", "v")
        self.assertEqual(self.samples("kvs_consumer_groups"), {})
        for name in "gh":
            self.redis("XGROUP", "CREATE", "s", name, 0)
        self.redis("XREADGROUP", "GROUP", "g", "a", "COUNT", 1, "STREAMS", "s", ">")

    def test_counts(self) -> None:
        """They follow the groups, and end with them."""
        self.begin()
        self.assertEqual(self.samples(LAG), {("g", "0", "s"): 2, ("h", "0", "s"): 3})
        self.assertEqual(self.value(PENDING, "g", "0", "s"), 1)
        self.assertEqual(self.value("kvs_consumer_groups_lag_entries"), 5)
        self.redis("XGROUP", "DESTROY", "s", "h")
        self.assertEqual(self.value("kvs_consumer_groups"), 1)
        self.redis("PEXPIRE", "s", 10)
        self.cluster.advance(0.1)
        self.assertEqual(self.samples("kvs_consumer_groups"), {})

    def test_odd_names(self) -> None:
        """Each group has a series of its own."""
        self.begin()
        for name in b"\xff", b"\\xff", b'"\n':
            self.redis("XGROUP", "CREATE", "s", name, 0)
        self.assertEqual(len(self.samples(LAG)), 5)

    def test_limits(self) -> None:
        """Scrapes share the work, and name only the groups with the most entries."""
        self.begin()
        self.patch(consumer_lag, "WORK_US", 0)
        self.patch(consumer_group_metrics, "LABELLED_MAX", 1)
        self.redis("XGROUP", "CREATE", "t", "g", 0, "MKSTREAM")
        counts = [self.value("kvs_consumer_groups") for _ in range(4)]
        self.assertEqual(counts, [1, 2, 3, 3])
        self.assertEqual(self.samples(LAG), {("h", "0", "s"): 3})

    def test_after_a_restart(self) -> None:
        """One node has the counts, although the stream has not changed since."""
        self.begin(4)
        for name in self.names:
            self.cluster.kill(name)
        self.cluster.start(self.names)
        self.cluster.advance(10)
        found: list[float] = []
        for at in range(4):
            self.client_of_port = RawClient.of(self.port_of(at))
            found += self.samples("kvs_consumer_groups_pending_entries").values()
        self.assertEqual(found, [1])

    def test_names_need_a_token(self) -> None:
        """With an auth file, other clients get only the sums."""
        fake = SimpleNamespace(
            decode=lambda header: decode_header(header, [SECRET]), decode_link=None
        )
        self.auth_file = cast(AuthFile, fake)
        self.begin()
        later_s = 2 * NOW_S
        for header, named in (
            ("", False),
            (bearer("admin", expires_s=later_s), False),
            (bearer("read", prefix="s", expires_s=later_s), False),
            (bearer("read", expires_s=1), False),
            (bearer("read", expires_s=later_s), True),
        ):
            text = self.ask(b"GET", b"/metrics", authorization=header).body.decode()
            self.assertIn("kvs_consumer_groups_lag_entries 5", text)
            self.assertEqual(LAG in text, named)
