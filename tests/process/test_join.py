"""Real nodes that are started with ``KVS_JOIN`` (R37)."""

from __future__ import annotations

from .asking import ask, get, put, status
from .harness import NodeProcess, free_names, patiently, start_all, wait_until
from .released import ReleasedCase

SECRET = "the secret of this cluster"


class JoinTests(ReleasedCase):
    """A member, and a new node that is told its address."""

    def setUp(self) -> None:
        super().setUp()
        first, self.new, self.nowhere = free_names(3)
        self.member = self.node(first, K="2", VIEW=first, KVS_SECRET=SECRET)

    def newcomer(self, **settings: str) -> NodeProcess:
        """Start the new node."""
        node = self.node(self.new, KVS_JOIN=self.member.name)
        node.settings |= settings
        start_all([node])
        return node

    def assert_waits(self, node: NodeProcess, reason: str) -> None:
        """Check that a node refuses writes, and that log and probe say why."""
        wait_until(f"the log has {reason!r}", lambda: reason in node.log_text)
        probe = ask(node.name, "GET", "/health/ready")
        self.assertEqual(probe.status, 503)
        self.assertIn(reason, str(probe.fields))
        self.assertIn(reason, status(node.name)["joining"])
        self.assertEqual(put(node.name, "early", "write").status, 503)

    def assert_joins(self, node: NodeProcess) -> None:
        """Wait until a node is ready, and read there what the member was given."""
        wait_until(
            "ready", lambda: ask(node.name, "GET", "/health/ready").status == 200
        )
        self.assertEqual(status(self.member.name)["view"], [self.member.name, self.new])
        wrote = patiently(put, self.member.name, "colour", "green")
        read = patiently(get, node.name, "colour", wrote.payload)
        self.assertEqual(read.fields["value"], "green")

    def test_founder_waits_for_its_seed(self) -> None:
        """Two empty nodes that name each other found a cluster when both run."""
        self.member.settings["KVS_JOIN"] = self.new
        start_all([self.member])
        self.assert_waits(self.member, "take it out of KVS_JOIN")
        self.assert_joins(self.newcomer(KVS_SECRET=SECRET))

    def test_it_waits_for_its_member(self) -> None:
        """Both ports refuse clients until the member is started."""
        import redis  # The README's test command does without it.

        host, port = self.new.split(":")
        node = self.newcomer(
            KVS_SECRET=SECRET,
            KVS_JOIN=f"{self.nowhere},{self.member.name}",
            KVS_REDIS_LISTEN=f"{host}:{int(port) + 50}",
        )
        self.assert_waits(node, f"{self.member.name}: it does not answer")
        for path in ("/kv-store/early", "/v1/keys", "/v1/watch"):
            self.assertEqual(ask(node.name, "GET", path).status, 503, path)
        client = redis.Redis(host, int(port) + 50)
        self.addCleanup(client.close)
        for command in (
            *("SET a 1", "GET a", "INCR n", "MSET a 1 b 2", "SADD s 1", "SCAN 0"),
            *("FLUSHALL", "PUBLISH channel text", "EVAL redis.call('GET','a') 1 a"),
        ):
            with self.assertRaises(redis.ResponseError, msg=command) as refused:
                client.execute_command(*command.split())
            self.assertIn("has not joined its cluster", str(refused.exception))
        start_all([self.member])
        self.assert_joins(node)
        self.assertTrue(client.set("a", "1"))

    def test_wrong_secret(self) -> None:
        """The node names the setting."""
        start_all([self.member])
        node = self.newcomer(KVS_SECRET="another one")
        self.assert_waits(node, "wrong secret, start it with the cluster's KVS_SECRET")
        self.assertEqual(status(self.member.name)["view"], [self.member.name])

    def test_no_secret(self) -> None:
        """The node says that it has none."""
        start_all([self.member])
        self.assert_waits(self.newcomer(), "This node has no secret")

    def test_wrong_own_address(self) -> None:
        """A node that members cannot reach does not become a dead member."""
        start_all([self.member])
        node = self.node(
            self.nowhere,
            at=self.new,
            KVS_LISTEN=self.new,
            KVS_JOIN=self.member.name,
            KVS_SECRET=SECRET,
        )
        start_all([node])
        reason = f"{self.nowhere} cannot be added, as no node answers there"
        wait_until("the log says why", lambda: reason in node.log_text)
        self.assertEqual(status(self.member.name)["view"], [self.member.name])

    def test_member_of_the_last_release(self) -> None:
        """A member of the last release adds the node."""
        self.start_released(self.member)
        node = self.newcomer(KVS_SECRET=SECRET)
        self.assert_joins(node)
