"""``GET /metrics``, of nodes of a simulated cluster behind a real port."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families
from twisted.logger import capturedLogs

from tests.support.web.fakes import RawClient
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.metrics import Outcome
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient
from twisted_kvs.web.operators.metrics_api import MetricsApi


class RefusedWriteTests(MetricsCase):
    """An operator sees the writes that clients could not make."""

    def test_too_large(self) -> None:
        """A value or a body above the limit is counted, and the log names the limit."""
        self.open(value_bytes_max=3)
        with capturedLogs() as events:
            for size in 3, 4, 200_000:
                self.ask(b"PUT", b"/v1/raw/k", bytes(size))
        self.client_of_port = RawClient.of(self.port)
        self.assertEqual(self.value("kvs_writes_refused_total", "too_large"), 2)
        reasons = [one["reason"] for one in events if "cause" in one]
        self.assertEqual(reasons, ["the value has 4 bytes; the limit is 3"])


class RefusedCommandTests(MetricsCase):
    """An operator sees the Redis commands that were refused."""

    def test_by_name(self) -> None:
        """The metrics and the report for the web UI count them by name and cause."""
        self.open(1)
        redis = RedisPort(self.node(0), state=self.port.state)
        SimulatedRedisClient(self.cluster, redis).ask("SWAPDB")
        refused = self.samples("kvs_redis_commands_refused_total")
        self.assertEqual(refused, {("unsupported", "swapdb"): 1})
        self.assertIn(b'"command":"swapdb"', self.ask(b"GET", b"/kvs/activity").body)


class FormatTests(MetricsCase):
    """The format of the metrics, and errors."""

    def test_help_types_and_names(self) -> None:
        """Each metric has a help text and a type, and a name with a known prefix."""
        self.open()
        answer = self.ask(b"GET", b"/metrics")
        self.assertEqual(answer.status, 200)
        self.assertTrue(answer.headers["content-type"].startswith("text/plain;"))
        families = list(text_string_to_metric_families(answer.body.decode()))
        names = {family.name for family in families}
        self.assertEqual(len(names), len(families))
        self.assertLessEqual(
            {"process_resident_memory_bytes", "process_open_fds", "kvs_requests"},
            names,
        )
        for family in families:
            self.assertTrue(family.documentation, family)
            self.assertIn(family.type, {"counter", "gauge", "histogram"})
            self.assertRegex(family.name, r"^(kvs|process)_[a-z_]+$")

    def test_accepted_format(self) -> None:
        """The format is Prometheus text, or OpenMetrics if the request accepts it."""
        self.open()
        text, open_metrics = "text/plain; version=0.0.4", "application/openmetrics-text"
        for accepted, given in (("*/*", text), (open_metrics, open_metrics)):
            answer = self.ask(b"GET", b"/metrics", accept=accepted)
            self.assertEqual(answer.status, 200)
            self.assertTrue(answer.headers["content-type"].startswith(given))
        self.assertTrue(answer.body.endswith(b"# EOF\n"))

    def test_unknown_format(self) -> None:
        """A request for an unknown format gets one of the supported ones."""
        self.open()
        for accepted in (
            b"application/openmetrics-text; version=abc",
            b"text/plain; version=1.x",
            b"\xff",
            b";;,=,",
        ):
            answer = self.ask(b"GET", b"/metrics", accept=accepted)
            self.assertEqual(answer.status, 200, accepted)
            # Which one differs between releases of the library.
            forms = r"^(text/plain|application/openmetrics-text); version="
            self.assertRegex(answer.headers["content-type"], forms)

    def test_other_methods(self) -> None:
        """Metrics support only GET and HEAD."""
        self.open()
        for method in (b"PUT", b"POST", b"DELETE"):
            answer = self.ask(method, b"/metrics")
            self.assertEqual(answer.status, 405)
            self.assertEqual(answer.headers["allow"], "GET, HEAD")

    def test_a_bug(self) -> None:
        """A bug is a 500 without details, which are in the log."""
        self.open()
        del self.node(0).replication.pulls.pulls
        answer = self.ask(b"GET", b"/metrics")
        self.assertEqual(answer.status, 500)
        self.assertEqual(set(answer.json), {"result", "msg"})
        self.assertEqual(len(self.flushLoggedErrors(AttributeError)), 1)

    def test_nodes_share_nothing(self) -> None:
        """Two nodes in one process have separate counters."""
        self.open()
        self.ask(b"GET", b"/kv-store/k")
        self.assertEqual(self.value("kvs_requests_total", "get", "404"), 1)
        self.client_of_port = RawClient.of(self.port_of(1))
        self.assertEqual(self.value("kvs_requests_total", "get", "404"), 0)


class RequestTests(MetricsCase):
    """Metrics about requests of clients."""

    def test_kind_and_status(self) -> None:
        """Each request is counted once, by its kind and its status."""
        self.open()
        for method, path, body in (
            (b"PUT", b"/kv-store/k", b"val=1"),
            (b"PUT", b"/kv-store/k", b"val=2"),
            (b"PUT", b"/kv-store/k", b"nothing=1"),
            (b"GET", b"/kv-store/k", None),
            (b"GET", b"/kv-store/get_node_details", None),
            (b"POST", b"/kv-store/k", b""),
            (b"POST", b"/health/live", b""),
            (b"GET", b"/health/ready", None),
            (b"GET", b"/kvs/status", None),
            (b"GET", b"/nothing/here", None),
            (b"GET", b"/metrics", None),
        ):
            self.ask(method, path, body)
        samples = self.samples("kvs_requests_total")
        self.assertEqual(samples["get", "503"], 0, "told before it happens")
        counted = {labels: count for labels, count in samples.items() if count}
        wanted = {
            ("put", "201"): 1,
            ("put", "200"): 1,
            ("put", "400"): 1,
            ("get", "200"): 1,
            ("view", "200"): 1,
            ("health", "200"): 1,
            ("health", "405"): 1,
            ("status", "200"): 1,
            ("metrics", "200"): 1,
            ("other", "404"): 1,
            ("other", "405"): 1,
        }
        self.assertEqual(counted, wanted)
        counts = self.samples("kvs_request_duration_seconds_count")
        self.assertEqual(counts["put",], 3)

    def test_invalid_http(self) -> None:
        """Input that is not HTTP is counted as a request with status 400."""
        self.open()
        self.client_of_port._channel.dataReceived(b"nonsense\r\n\r\n")
        self.client_of_port._connect()
        self.assertEqual(self.value("kvs_requests_total", "other", "400"), 1)

    def test_latency(self) -> None:
        """Latency is the time from the last byte of a request to its answer."""
        self.open()
        self.client_of_port.send(b"PUT", b"/kv-store/k", b"val=1")
        began = self.cluster.clock.seconds()
        while self.client_of_port.received() is None:
            self.cluster.advance(0.001)
        took = self.cluster.clock.seconds() - began
        self.assertGreater(took, 0)
        total = self.value("kvs_request_duration_seconds_sum", "put")
        self.assertAlmostEqual(total, took)

    def test_in_flight(self) -> None:
        """Requests in flight are counted, except the one for the metrics."""
        self.open()
        waiting = RawClient.of(self.port)
        waiting.send(b"PUT", b"/kv-store/k", b"val=1")
        self.assertEqual(self.value("kvs_requests_in_flight", "clients"), 1)
        self.assertEqual(self.value("kvs_connections"), 2)
        self.port.state.streams.take(3)
        self.assertEqual(self.value("kvs_streams"), 3)
        self.cluster.advance(0.5)
        self.assertEqual(self.value("kvs_requests_in_flight", "clients"), 0)


class ReplicationTests(MetricsCase):
    """Metrics about replication."""

    def test_lag(self) -> None:
        """The lag of a replica grows during a partition, and is 0 after repair."""
        self.open()
        third = (self.names[2],)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b100)
        self.client().put(self.names[0], "k", "v")
        self.cluster.advance(2)
        lags = self.samples("kvs_replication_lag_seconds")
        self.assertEqual(set(lags), {(name,) for name in self.names[1:]})
        self.assertEqual(lags[self.names[1],], 0)
        self.assertTrue(1.9 < lags[third] < 2.2, lags)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.samples("kvs_replication_lag_seconds")[third], 0)

    def test_a_proxy_has_no_lag(self) -> None:
        """Replicas have a lag, but a proxy has none, because it stores no writes."""
        self.open(4)
        self.client().put(self.names[0], "k", "v")
        self.cluster.advance(3)
        lags = self.samples("kvs_replication_lag_seconds")
        self.assertEqual(set(lags), {(name,) for name in self.names[1:3]})

    def test_versions_come_by_push_and_by_delta(self) -> None:
        """Versions arrive by push, and in a delta after a partition."""
        self.open(at=2)
        self.cluster.advance(1)
        before = self.value("kvs_versions_applied_total", "delta")
        self.client().put(self.names[0], "k", "v")
        self.cluster.advance(0.2)
        self.assertEqual(self.value("kvs_versions_applied_total", "push"), 1)
        self.simulation.injector.partition(0b100)
        for n in range(3):
            self.client().put(self.names[0], f"k{n}", "v")
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.value("kvs_versions_applied_total", "push"), 1)
        self.assertEqual(self.value("kvs_versions_applied_total", "delta"), before + 3)
        self.assertEqual(self.value("kvs_keys"), 4)

    def test_a_delta_in_parts(self) -> None:
        """All versions of a delta are counted, also if it comes in several parts."""
        self.open(at=2, delta_part_versions_max=2)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b100)
        for n in range(7):
            self.client().put(self.names[0], f"k{n}", "v")
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.value("kvs_versions_applied_total", "delta"), 7)

    def test_causal_reads(self) -> None:
        """Stale answers, causal fetches and pulls are counted."""
        self.open(at=2)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b100)
        client = self.client()
        client.put(self.names[0], "k", "v")
        pulls = self.value("kvs_pulls_total")
        path = f"/kv-store/k?causal_payload={client.token}".encode()
        stale = self.ask(b"GET", path)
        self.assertEqual((stale.status, stale.headers["kvs-stale"]), (404, "true"))
        self.assertEqual(self.value("kvs_stale_answers_total"), 1)
        self.simulation.injector.heal()
        self.cluster.advance(2)
        self.assertEqual(self.ask(b"GET", path).status, 200)
        self.assertEqual(self.value("kvs_stale_answers_total"), 1)
        self.assertGreaterEqual(self.value("kvs_causal_fetches_total"), 1)
        self.assertGreater(self.value("kvs_pulls_total"), pulls)

    def test_conflicts(self) -> None:
        """Two concurrent writes of a key are counted as one conflict."""
        self.open()
        self.cluster.advance(1)
        self.simulation.injector.partition(0b001)
        for name in self.names[:2]:
            self.client().put(name, "k", name)
            self.client().put(name, f"own {name}", name)
        self.assertEqual(self.value("kvs_conflicts_total"), 0)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.value("kvs_conflicts_total"), 1)
        # A write that comes after both resolves the conflict and is no new one.
        client = self.client()
        client.get(self.names[0], "k")
        client.put(self.names[0], "k", "settled")
        self.cluster.advance(1)
        self.assertEqual(self.value("kvs_conflicts_total"), 1)

    def test_compaction(self) -> None:
        """A deleted key is compacted, unless a member is down."""
        self.open()
        self.cluster.advance(1)
        client = self.client()
        client.put(self.names[0], "k", "v")
        self.simulation.injector.kill(2, True)
        client.delete(self.names[0], "k")
        self.cluster.advance(15)
        away = self.names[2]
        blocked_s = self.value("kvs_compaction_blocked_seconds", away)
        self.assertGreater(blocked_s, 10)
        self.assertEqual(self.value("kvs_keys"), 1)
        self.simulation.injector.start(2)
        self.cluster.advance(15)
        self.assertEqual(self.value("kvs_compaction_blocked_seconds", away), 0)
        self.assertEqual(self.value("kvs_keys"), 0)
        self.assertEqual(self.value("kvs_seals_total"), 1)
        self.assertGreater(self.value("kvs_compacted_keys_total"), 0)

    def test_exchanges(self) -> None:
        """Gossip exchanges are counted by their outcome."""
        self.open()
        self.cluster.advance(5)
        ends = self.samples("kvs_exchanges_total")
        self.assertEqual({one for (one,) in ends}, {one.value for one in Outcome})
        self.assertGreater(ends["equal",], 3)
        self.assertEqual(ends["unreachable",] + ends["timed_out",], 0)
        self.assertLessEqual(
            sum(ends.values()), self.node(0).replication.exchanges.exchanges
        )
        self.simulation.injector.partition(0b001)
        self.client().put(self.names[0], "k", "v")
        self.cluster.advance(5)
        cut_off = self.samples("kvs_exchanges_total")
        self.assertGreater(cut_off["unreachable",] + cut_off["timed_out",], 1)
        self.assertEqual(cut_off["equal",], ends["equal",])
        self.simulation.injector.heal()
        self.cluster.advance(10)
        healed = self.samples("kvs_exchanges_total")
        self.assertGreater(healed["equal",], cut_off["equal",])

    def test_traffic(self) -> None:
        """The bytes sent to and received from peers are counted."""
        self.open()
        self.traffic.sent, self.traffic.received = 7, 5
        self.assertEqual(self.value("kvs_peer_sent_bytes_total"), 7)
        self.assertEqual(self.value("kvs_peer_received_bytes_total"), 5)


class StateTests(MetricsCase):
    """Metrics about the state of a node."""

    def test_roles_and_members(self) -> None:
        """The metrics have the node's role and the number of members alive."""
        self.open(4, at=3)
        self.cluster.advance(3)
        self.assertEqual(self.samples("kvs_role"), {("replica",): 0.0, ("proxy",): 1.0})
        self.assertEqual(self.value("kvs_ready"), 1)
        self.assertEqual(self.value("kvs_members_alive"), 4)
        self.cluster.kill(self.names[0])
        self.cluster.advance(8)
        self.assertEqual(self.value("kvs_role", "replica"), 1)
        self.assertEqual(self.value("kvs_standing", "serving"), 1)
        self.assertEqual(self.value("kvs_standing", "lagging"), 0)
        self.assertEqual(self.value("kvs_members_alive"), 3)
        self.assertEqual(self.value("kvs_members"), 4)

    def test_a_clock_that_is_wrong(self) -> None:
        """The metrics show how far the clock of each peer is ahead."""
        self.open(3)
        self.cluster.set_skew(self.names[1], 5_000_000)
        self.cluster.advance(3)
        ahead = self.samples("kvs_clock_ahead_seconds")
        self.assertAlmostEqual(ahead[self.names[1],], 5, places=1)
        self.assertAlmostEqual(ahead[self.names[2],], 0, places=1)

    def test_draining_node(self) -> None:
        """A node that drains is not ready, by its health route and by its metrics."""
        self.open()
        self.cluster.advance(1)
        self.assertEqual(self.ask(b"GET", b"/health/ready").status, 200)
        self.port.state.drain()
        self.client_of_port = RawClient.of(self.port)
        answer = self.ask(b"GET", b"/health/ready")
        self.assertEqual(answer.status, 503)
        self.assertIn("stopping", answer.json["msg"])
        self.client_of_port = RawClient.of(self.port)
        self.assertEqual(self.value("kvs_ready"), 0)

    def test_commits(self) -> None:
        """The versions and the duration of commits are counted."""
        self.open()
        self.cluster.advance(1)
        before = self.value("kvs_commit_versions_sum")
        count = self.value("kvs_commit_duration_seconds_count")
        self.client().put(self.names[0], "k", "v")
        self.assertEqual(self.value("kvs_commit_versions_sum"), before + 1)
        self.assertGreater(self.value("kvs_commit_duration_seconds_count"), count)
        self.assertGreater(self.value("kvs_commit_duration_seconds_sum"), 0)

    def test_turns(self) -> None:
        """The metrics have the longest turn that the reactor's probe has measured."""
        self.open()
        self.turns.startService()
        self.own_clock.advance(0.95)
        self.assertAlmostEqual(self.value("kvs_reactor_turn_longest_seconds"), 0.45)


class RegistryTests(MetricsCase):
    """Metrics of a node that has not started."""

    def test_collector_is_not_called_early(self) -> None:
        """The collector is not called before a request for the metrics."""

        class Unready:
            def collect(self) -> list[object]:
                raise AssertionError("asked too early")

            def describe(self) -> list[object]:
                return []

        MetricsApi(Unready())  # type: ignore[arg-type]  # a fake
