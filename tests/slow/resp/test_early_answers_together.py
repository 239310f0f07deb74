"""Early answers (R55), where they meet the other features."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from tests.support.resp.early_case import EarlyCase
from tests.support.resp.long_steps import outcome, send_together
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Outlines, with_value
from twisted_kvs.simulation.world.redis_client import encode_command


class TogetherCase(EarlyCase):
    """Tells a closed connection from a missing reply."""

    def reply(self, at: int, command: str) -> object:
        line, replies = self.lines[at], list[object]()

        def has_ended() -> bool:
            replies.extend(line.received())
            return bool(replies) or line.closed

        line.send(*command.split())
        self.assertTrue(has_ended() or self.cluster.advance(15, until=has_ended))
        self.assertFalse(line.closed, f"{command} has closed the connection")
        return replies[0]


class CommandTests(TogetherCase):
    """Commands that follow a write which is not durable yet."""

    def test_watch(self) -> None:
        """An early write aborts a transaction, and its commit does not."""
        self.begin()
        for changes in True, False:
            self.write_early(1)
            self.reply(3, "WATCH k")
            self.reply(2, "SET k new" if changes else "DBSIZE")
            send_together(self.lines[3], "INCR n")
            self.cluster.advance(0.02)
            self.assertEqual(outcome(self.lines[3]), None if changes else [1])

    def test_read_then_trim(self) -> None:
        """A trim takes the elements that were read before their commit."""
        self.begin()
        for at in range(4):
            self.write_early(1, "RPUSH q a b")
            self.assertEqual(self.reply(at, "LRANGE q 0 -1"), [b"a", b"b"])
            self.reply(at, "LTRIM q 2 -1")
            self.assertEqual(self.reply(at, "LLEN q"), 0)

    def test_long_step(self) -> None:
        """
        A long step sees the early write, and a forwarded SET of its key comes after the
        step.
        """
        self.begin()
        self.write_early(1)
        send_together(self.lines[3], "APPEND k er", "SLEEP 1")
        self.cluster.advance(0.3)
        self.reply(2, "SET k last")
        self.assert_everywhere(b"last")
        replies = outcome(self.lines[3])
        assert isinstance(replies, list)
        self.assertEqual(replies[0], len("newer"))

    def test_long_pipeline(self) -> None:
        """Replies that come at once keep their order."""
        self.begin(1)
        self.lines[0].write(
            (encode_command("INCR", "n") + encode_command("SELECT", 0)) * 300
        )
        self.cluster.advance(2)
        self.assertEqual(self.lines[0].received()[::2], [*range(1, 301)])

    def test_flush(self) -> None:
        """FLUSHALL takes the writes of another node's client, too."""
        self.begin()
        self.write_early(3, "SET a 1")
        self.reply(1, "FLUSHALL")
        self.cluster.advance(2)
        self.assertEqual(self.reply(3, "DBSIZE"), 0)

    def test_session(self) -> None:
        """A node that has the writes of a payload says so."""
        self.begin()
        token = self.lines[2].ask("KVS.SESSION")
        assert isinstance(token, bytes)
        self.write_early(1)
        self.assertEqual(self.lines[1].ask("KVS.SESSION", token), 1)

    def test_info(self) -> None:
        """INFO counts the key that its client has written."""
        self.begin()
        self.write_early(1, "SET a 1")
        self.assertIn("keys=2,", str(self.reply(1, "INFO keyspace")))

    def test_solitary_site(self) -> None:
        """The only node of a site answers all kinds of writes early."""
        self.begin(sites="ab")
        for command in "SET a 1", "INCR n", "SET b 1 NX", "DEL k":
            self.write_early(1, command, primary=1)

    def test_local(self) -> None:
        """A primary with ``KVS_REDIS_LOCAL`` answers all kinds of writes early."""
        self.begin(2, redis_local=True)
        for command in "SET a 1", "INCR n", "SET b 1 NX":
            self.write_early(0, command)

    def test_node_without_the_setting(self) -> None:
        """
        The clients of a node without the setting see early writes, and their own writes
        are durable.
        """
        self.begin()
        self.cluster.settings = replace(self.cluster.settings, redis_commit_ms=0)
        self.injector.restart(3)
        self.cluster.advance(5)
        self.hold_gossip()
        self.lines[3] = self.connect(3)
        self.write_early(1)
        self.assertEqual(self.reply(3, "GET k"), b"new")
        self.lines[3].send("BLPOP", "q", 0)
        self.cluster.advance(0.05)
        self.reply(1, "RPUSH q a")
        self.lines[3].answer()
        self.reply(3, "SET a 1")
        self.assertTrue(self.node(0).replica.antichains.durable("a"))


class NoLossTests(TogetherCase):
    """Connections stay open while the writes can be had."""

    def count_during(self, event: Callable[[], object], at: int) -> None:
        """A client never reads less than it has written."""
        for number in range(120):
            self.reply(at, f"SET n {number}")
            if number == 3:
                event()
            self.assertEqual(self.reply(at, "GET n"), b"%d" % number)
            self.cluster.advance(0.05)

    def test_heal(self) -> None:
        """The primary of the other side fetches the last writes of this one."""
        for at in 2, 3:
            self.begin()
            self.injector.partition(0b0011)
            self.cluster.advance(8)
            self.injector.heal()
            until = self.cluster.clock.seconds() + 10
            while self.node(2).primary_order.is_primary:
                self.assertLess(self.cluster.clock.seconds(), until)
                self.reply(at, "INCR n")
                self.cluster.advance(0.004)
            self.reply(at, "INCR n")

    def test_removal(self) -> None:
        """A removed primary hands over."""
        self.begin()
        self.count_during(lambda: self.injector.view(1, 0), 3)

    def test_return(self) -> None:
        """The clients of a stand-in miss no write when it becomes a proxy again."""
        self.start(3, 1, redis_commit_ms=400)
        self.cluster.advance(3)
        self.simulation.injector.stop(0)
        self.cluster.advance(10)
        self.lines = [self.connect(2)]
        self.count_during(lambda: self.simulation.injector.start(0), 0)

    def test_stop_at_a_site(self) -> None:
        """Clients miss no write when the primary of their site stops."""
        self.begin(sites="aabb")
        self.count_during(lambda: self.injector.stop(2), 3)

    def test_restart(self) -> None:
        """A primary that returns at once has the write in its log."""
        self.begin()
        self.write_early(3)
        self.injector.restart(0)
        self.assertEqual(self.reply(3, "GET k"), b"new")

    def test_stall(self) -> None:
        """A primary that is silent for less than a second has not failed."""
        self.begin()
        self.write_early(3)
        self.injector.pause(0, 800)
        self.assertEqual(self.reply(3, "GET k"), b"new")

    def test_spread(self) -> None:
        """A primary that spreads its reads keeps those of early writes."""
        self.begin(spread=True)
        for number in range(1, 20):
            self.reply(0, "INCR n")
            self.assertEqual(self.reply(0, "GET n"), b"%d" % number)

    def test_damaged_value(self) -> None:
        """Another replica has the value, but not the last write of another key."""
        self.begin()
        self.patch(self.simulation.monitor, "on_time_step", lambda: None)
        read = self.disk.versions

        def damaged(key: str) -> Outlines:
            if key != "k":
                return read(key)
            return tuple(with_value(one, DAMAGED) for one in read(key))

        self.patch(self.disk, "versions", damaged)
        self.node(0).replica.antichains.clear()
        self.write_early(3, "SET a 1")
        self.assertEqual(self.reply(3, "GET k"), b"old")

    def test_retired_actors(self) -> None:
        """A proxy with an empty disk can name what it has seen."""
        self.begin()
        for _ in range(12):
            self.injector.restart(2)
            self.cluster.advance(1)
            self.client().put(self.names[2], "a", "v")
        self.cluster.advance(20)
        self.injector.replace(3)
        self.lines[3] = self.connect(3)
        self.reply(3, "SET k new")
        self.assertEqual(self.reply(3, "WAITAOF 1 2 0"), [1, 2])

    def test_direct_reads_with_retired_actors(self) -> None:
        """The primary answers direct reads, and the reader's node can take over."""
        self.begin(3)
        self.client().put(self.names[2], "a", "v")
        self.injector.restart(2)
        self.cluster.advance(20)
        self.assertTrue(self.node(1).replica.durable.retired.head)
        self.hold_gossip()
        self.write_early(0)
        routed = self.patch(self.node(1).step_requests, "request", None)
        for _ in range(2):
            self.assertEqual(self.reply(1, "GET k"), b"new")
        routed.restore()
        self.assertEqual(
            self.node(1).requests.local.unsettled.vector,
            self.node(0).requests.local.early_answers.logged_vv,
        )
        self.count_during(lambda: self.injector.view(1, 0), 1)


class DiskTests(TogetherCase):
    """The commit of an early write is slow, or fails."""

    def fill(self) -> None:
        self.injector.full(0, True)
        self.cluster.advance(5)

    def test_slow_disk(self) -> None:
        """HTTP reads are answered within their second."""
        self.begin(1)
        self.disk.delay_s = 3.0, 3.0
        self.write_early(0)
        began = self.cluster.clock.seconds()
        self.assertEqual(self.client().get(self.names[0], "k"), "old")
        self.assertLess(self.cluster.clock.seconds() - began, 1)

    def test_pages(self) -> None:
        """The size and order of a large value survive the rollback."""
        self.begin(1)
        self.reply(0, "ZADD z " + " ".join(f"{n} m{n}" for n in range(1500)))
        self.cluster.advance(2)
        self.hold_gossip()
        self.write_early(0, "ZADD z -1 first")
        for full in True, False, False:
            self.assertEqual(self.reply(0, "ZCARD z"), 1501)
            self.assertEqual(self.reply(0, "ZRANGE z 0 0"), [b"first"])
            self.injector.full(0, full)
            self.cluster.advance(3)

    def test_no_older_state(self) -> None:
        """A read that needs the commit may fail, but does not miss the write."""
        self.begin(1)
        self.write_early(0, "RENAME k a")
        self.fill()
        listed = self.reply(0, "KEYS *")
        self.reply(0, "READONLY")
        replies = [listed, self.reply(0, "MGET k")]
        self.assertEqual([one for one in replies if one in ([b"k"], [b"old"])], [])

    def test_start(self) -> None:
        """A lone node that starts with a log pauses between failed commits."""
        self.begin(1)
        self.write_early(0)
        self.fill()
        self.injector.restart(0)
        before = self.disk.refused
        self.cluster.advance(1)
        self.assertLess(self.disk.refused - before, 10)

    def test_closed_only_once(self) -> None:
        """The former primary does not show new clients what its successor lacks."""
        self.begin()
        self.write_early(0)
        self.fill()
        self.lines[0] = self.connect()
        for command in "READONLY", "GET a", "GET a", "READWRITE", "SET a 1":
            self.reply(0, command)

    def test_push_in_the_journal(self) -> None:
        """A write that has waited for the commit is not run again elsewhere."""
        self.begin()
        self.reply(3, "HELLO 3")
        self.reply(3, "CLIENT TRACKING ON")
        self.disk.delay_s = 0.1, 0.1
        self.injector.full(0, True)
        self.lines[3].send("RPUSH", "q", "a")
        self.cluster.advance(0.03)
        self.write_early(0)
        self.cluster.advance(5)
        self.injector.full(0, False)
        self.cluster.advance(8)
        self.assertEqual(self.connect(1).ask("LRANGE", "q", 0, -1), [b"a"])

    def test_renewal(self) -> None:
        """The others do not compact a value that was renewed in the log."""
        self.begin(3)
        self.reply(0, "SET k new EX 3")
        self.reply(0, "WAIT 2 0")
        self.write_early(0, "PERSIST k")
        self.fill()
        self.cluster.advance(45)
        self.injector.full(0, False)
        self.assert_everywhere(b"new")

    def test_later_delete(self) -> None:
        """The others do not compact a delete that wins against a write in the log."""
        self.begin(3)
        self.write_early(0)
        self.injector.kill(0)
        self.reply(1, "DEL k")
        self.cluster.advance(45)
        self.injector.start(0)
        self.cluster.advance(8)
        self.assertIsNone(self.connect().ask("GET", "k"))

    def test_pop(self) -> None:
        """A job that its client has got does not return after the rollback."""
        self.begin(1)
        self.write_early(0, "RPUSH q a")
        self.write_early(0, "LPOP q")
        self.fill()
        self.injector.full(0, False)
        self.cluster.advance(8)
        self.assertEqual(self.reply(0, "LLEN q"), 0)


class CapTests(TogetherCase):
    """The room of a deleted list is free before the commit of its delete."""

    def fill(self, policy: str, elements: int) -> None:
        self.begin(1, data_bytes_max=100_000, eviction_policy=policy)
        self.reply(0, "RPUSH q" + f" {'v' * 50}" * elements)
        self.cluster.advance(1)
        for number in range(100):
            self.reply(0, f"SET k{number} {'v' * 500} EX 999")
        self.cluster.advance(3)

    def replace_list(self) -> object:
        self.hold_gossip()
        self.write_early(0, "DEL q")
        return self.reply(0, "SET new " + "v" * 30_000)

    def test_no_refusal(self) -> None:
        """The next write gets no OOM."""
        self.fill("noeviction", 2000)
        self.assertEqual(self.replace_list(), "OK")

    def test_no_eviction(self) -> None:
        """No other key has to go for the next write."""
        self.fill("volatile-ttl", 750)
        before = self.node(0).eviction.evictor.evicted
        self.assertEqual(self.replace_list(), "OK")
        self.cluster.advance(3)
        self.assertEqual(self.node(0).eviction.evictor.evicted, before)
