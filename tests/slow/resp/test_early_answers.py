"""With ``KVS_REDIS_COMMIT_MS``, the primary answers before its commit (R55)."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred
from twisted.logger import capturedLogs, formatEvent

from tests.support.requests.feed.reader import Reader
from tests.support.resp.early_case import WINDOW_S, EarlyCase
from twisted_kvs.core.causality import leq
from twisted_kvs.core.errors import SlowDisk
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.metrics import Fallback
from twisted_kvs.simulation.world.redis_client import encode_command
from twisted_kvs.storage import early_writes
from twisted_kvs.web.answers import Answers


class HealthyTests(EarlyCase):
    """Without a fault, clients notice only the speed."""

    def test_one_order(self) -> None:
        """Each node shows an early write of any node, and no read needs the commit."""
        self.begin()
        for at in range(4):
            self.write_early(at, f"SET k {at}")
            for line in self.lines:
                self.assertEqual(line.ask("GET", "k"), b"%d" % at)
                self.assertEqual(line.ask("MGET", "k", "x"), [b"%d" % at, None])
            self.assertIsNone(self.lines[at].ask("SET", "k", "v", "NX"))
        self.assertTrue(self.node(0).requests.local.early_answers.pending)

    def test_committed_and_pushed_within_the_window(self) -> None:
        """The writes of one window share a commit."""
        self.begin()
        commits = self.node(0).committer.commits
        for _ in range(10):
            self.write_early(0, "INCR n")
        written = self.node(0).replica.applied_vv
        self.cluster.advance(WINDOW_S)
        self.assertEqual(self.node(0).committer.commits, commits + 1)
        for at in range(3):
            self.assertTrue(leq(written, self.node(at).replica.durable.vv))

    def test_payloads_name_only_durable_writes(self) -> None:
        """KVS.SESSION commits the writes, and then covers them."""
        self.begin()
        replica = self.node(0).replica
        for at in 0, 3:
            self.write_early(at)
            past = self.port_of(at).shared.session.past.payload
            self.assertTrue(leq(past.vector, replica.durable.vv))
            token = self.lines[at].ask("KVS.SESSION")
            assert isinstance(token, bytes)
            vector = self.node(0).payloads.decode(token.decode()).vector
            self.assertEqual([vector, vector], [replica.applied_vv, replica.durable.vv])

    def test_early_answer_while_others_settle(self) -> None:
        """
        A new early write stays unsettled when earlier ones settle, so the node would
        still notice its loss.
        """
        self.begin()
        self.write_early(3)
        unsettled = self.node(3).requests.local.unsettled
        first = unsettled.vector
        self.write_early(3, "SET k newer")
        both = unsettled.vector
        self.cluster.wait(
            ensureDeferred(self.node(3).requests.reading.settler.settle(first))
        )
        self.assertEqual(unsettled.vector, both)

    def test_other_reads_wait_for_the_commit(self) -> None:
        """Listings, HTTP reads at the primary and tracked reads miss nothing."""
        self.begin()
        self.write_early(1, "SET a 1")
        self.assertEqual(self.lines[2].ask("DBSIZE"), 2)
        self.write_early(1)
        self.assertEqual(self.client().get(self.names[0], "k"), "new")
        self.lines[2].ask("HELLO", 3)
        self.lines[2].ask("CLIENT", "TRACKING", "ON")
        self.write_early(1, "SET a 2")
        self.assertEqual(self.lines[2].ask("GET", "a"), b"2")

    def test_readonly(self) -> None:
        """A client that reads at its own node sees its writes."""
        self.begin()
        self.lines[2].ask("READONLY")
        self.write_early(2)
        self.assertEqual(self.lines[2].ask("GET", "k"), b"new")

    def test_subscriber(self) -> None:
        """
        A READONLY client sees a write once its node has received a message that was
        published after that write.
        """
        self.begin()
        self.connect(2).ask("SUBSCRIBE", "news")
        self.lines[2].ask("READONLY")
        self.write_early(1)
        self.write_early(1, "PUBLISH news k")
        self.assertEqual(self.lines[2].ask("GET", "k"), b"new")

    def test_bounded_staleness(self) -> None:
        """Gossip tells a replica that it lacks acknowledged writes."""
        self.begin()
        self.disk.delay_s = 0.2, 0.2
        self.write_early(0)
        self.cluster.advance(0.05)
        self.cluster.wait(self.node(1).replication.exchanges.start(self.names[0]))
        options = RequestOptions(max_staleness_s=0.04)
        answer = self.cluster.wait(
            Answers(self.node(1)).get("k", EMPTY_PAYLOAD, options)
        )
        self.assertIn(b'"new"', answer.body)

    def test_wait(self) -> None:
        """WAIT and WAITAOF count disks, and say so if there is none in time."""
        self.begin()
        for at in 0, 3:
            self.write_early(at)
            self.assertEqual(self.lines[at].ask("WAITAOF", 1, 2, 0), [1, 2])
            for other in range(3):
                durable = self.node(other).replica.durable.vv
                self.assertEqual(durable, self.node(0).replica.applied_vv)
        self.disk.delay_s = 0.3, 0.3
        self.write_early(3)
        self.assertEqual(self.lines[3].ask("WAITAOF", 1, 0, 50), [0, 0])

    def test_blocked_pop(self) -> None:
        """A worker gets its job before the commit, and only once."""
        self.begin()
        self.lines[3].send("BLPOP", "q", 0)
        self.cluster.advance(0.05)
        self.write_early(1, "RPUSH q a")
        self.assertEqual(self.lines[3].answer(limit_s=0.02), [b"q", b"a"])
        self.cluster.advance(15)
        self.assertEqual(self.lines[0].ask("LLEN", "q"), 0)

    def test_orderly_stop(self) -> None:
        """The next primary has all writes, and no connection is closed."""
        self.begin()
        self.write_early(3)
        self.injector.stop(0)
        self.assertEqual(self.lines[3].ask("GET", "k"), b"new")

    def test_sites(self) -> None:
        """Each site answers early, and a command that leaves it follows its writes."""
        self.begin(sites="aabb")
        self.write_early(1)
        self.write_early(3, "RPUSH q a", primary=2)
        self.assertEqual(self.lines[3].ask("LPOP", "q"), b"a")

    def test_worker_at_another_site(self) -> None:
        """
        A push for a worker at another site waits for its commit, since the primary of
        that site must get the pop.
        """
        self.begin(sites="aabb")
        self.lines[3].send("BLPOP", "q", 0)
        self.cluster.advance(0.2)
        self.assert_waits("RPUSH q a", Fallback.COMMAND)
        self.assertEqual(self.lines[3].answer(), [b"q", b"a"])
        self.assertEqual(self.lines[3].ask("LLEN", "q"), 0)


class FallbackTests(EarlyCase):
    """Writes that wait for their commit all the same."""

    def test_ids(self) -> None:
        """
        An id waits for its commit, also in a script, because a power cut could give it
        out again.
        """
        for command in "INCR id", "EVAL return(redis.call('incr','id')) 0":
            self.begin(1, id_keys=("id",))
            self.assert_waits(command, Fallback.COMMAND)

    def test_majority_keys(self) -> None:
        """Most members have the write when it is answered."""
        self.begin(3, majority_keys=("m",))
        self.lines[1].ask("SET", "m", "v")
        having = [n for n in self.nodes() if n.replica.antichains.durable("m")]
        self.assertGreater(len(having), 1)

    def test_slow_disk(self) -> None:
        """No more than one window is ever at risk."""
        self.begin(1)
        self.disk.delay_s = 1.0, 1.0
        self.write_early(0)
        self.cluster.advance(WINDOW_S + 0.01)
        self.assert_waits("SET k late", Fallback.SLOW_COMMIT)

    def test_full_journal(self) -> None:
        """One write waits, and the journal begins anew."""
        self.patch(early_writes, "JOURNAL_BYTES_MAX", 10)
        self.begin(1)
        self.write_early(0)
        self.assert_waits("SET k 2", Fallback.SIZE)
        self.write_early(0)

    def test_little_space(self) -> None:
        """Early answers end before a commit can fail."""
        self.begin(1)
        self.patch(
            self.disk, "disk_space", lambda: (early_writes.FREE_BYTES_MIN - 1, 0)
        )
        self.cluster.advance(2)
        self.assert_waits("SET k 2", Fallback.DISK_SPACE)

    def test_after_a_delta(self) -> None:
        """
        A write waits after a delta, because the log could not restore the state on
        which it has run.
        """
        self.begin(2)
        self.injector.partition(1)
        self.client().put(self.names[1], "n", "5")
        self.injector.heal()
        self.disk.delay_s = 0.1, 0.1
        self.node(0).replication.exchanges.start(self.names[1])
        self.assertTrue(
            self.cluster.advance(2, until=lambda: self.node(0).replica.has_value("n"))
        )
        self.assert_waits("COPY n m", Fallback.REPLICATION)


class FaultTests(EarlyCase):
    """Crashes and full disks."""

    def test_kill(self) -> None:
        """The journal restores the write, also after a second kill."""
        self.begin(1)
        self.write_early(0)
        for _ in range(2):
            self.injector.restart(0)
        self.assertEqual(self.connect().ask("GET", "k"), b"new")

    def test_feed_on_a_full_disk(self) -> None:
        """A reader is told that acknowledged writes wait for a commit."""
        self.begin(1)
        self.write_early(0)
        self.disk.full = True
        self.cluster.advance(2 * WINDOW_S)
        self.assertIn("stale", Reader(self, 0, ends=True).lines[-1])

    def test_kill_after_a_push(self) -> None:
        """The log also restores a peer's write on which the command has run."""
        self.begin(2)
        self.disk.delay_s = 0.3, 0.3
        for key in "a", "b":
            write = Write(key, b'"v"')
            Answers(self.node(1)).change(Operation.BATCH, (write,), EMPTY_PAYLOAD)
            self.cluster.advance(0.05)
        self.write_early(0, "RENAME a k")
        self.patch(self.disk, "finish_commit", lambda: None)
        seen = self.node(0).replica.applied_vv
        self.injector.restart(0)
        self.assertEqual(self.node(0).replica.applied_vv, seen)

    def test_failover(self) -> None:
        """No command runs without what its client has seen; the write returns later."""
        for command in "GET k", "MGET k a", "SET a 1", "INCR a", "DBSIZE", "WAIT 1 0":
            self.begin()
            self.write_early(3)
            self.lines[1].ask("GET", "k")
            self.injector.kill(0)
            self.hold_gossip(2.5)
            for line in self.lines[1::2]:
                line.send(*command.split())
                self.assert_closed(line)
            self.assertEqual(self.lines[2].ask("MGET", "k", "a"), [b"old", None])
            self.assertEqual(self.connect(3).ask("GET", "k"), b"old")
            self.assertEqual(self.node(3).requests.local.unsettled.losses, 1)
        self.injector.start(0)
        self.assert_everywhere(b"new")

    def test_pipeline_that_finds_the_loss_at_once(self) -> None:
        """
        A pipeline that finds a lost write gets no reply, and its rest does not run.
        """
        self.begin(2)
        self.write_early(1)
        self.injector.kill(0)
        self.hold_gossip(5)
        # No pull delays the refusal: the only node with the write is not a member.
        self.injector.view(1, 0)
        self.cluster.advance(1)
        line = self.lines[1]
        self.assertFalse(line.closed)
        line.write(encode_command("SMEMBERS", "s") + encode_command("FLUSHALL"))
        self.assertTrue(line.closed)
        self.cluster.advance(1)
        self.assertEqual(self.connect(1).ask("GET", "k"), b"old")
        self.assertEqual(line.received(), [])

    def test_idle_client(self) -> None:
        """The holder of a lock learns of the failover without a command."""
        self.begin()
        self.write_early(2, "SET lock me NX")
        self.injector.kill(0)
        self.assert_closed(self.lines[2])

    def test_failover_without_a_loss(self) -> None:
        """Connections stay if the next primary has the writes."""
        self.begin()
        self.write_early(3)
        self.cluster.advance(WINDOW_S)
        self.injector.kill(0)
        self.assertEqual(self.lines[3].ask("GET", "k"), b"new")

    def test_full_disk(self) -> None:
        """The write stays readable, also after a restart, and is committed later."""
        self.begin(1)
        self.write_early(0)
        self.injector.full(0, True)
        self.cluster.advance(3)
        self.assertEqual(self.lines[0].ask("GET", "k"), b"new")
        self.assertEqual(self.lines[0].ask("WAITAOF", 1, 0, 0), [0, 0])
        self.assert_refused(self.lines[0].ask("SET", "k", "3"), "MISCONF")
        self.injector.restart(0)
        self.assertEqual(self.connect().ask("GET", "k"), b"new")
        self.assertEqual(self.node(0).replica.held_back, {})
        self.injector.full(0, False)
        self.assert_everywhere(b"new")
        self.assertFalse(self.node(0).requests.local.early_answers.pending)

    def test_stop_with_a_full_disk(self) -> None:
        """The node says that its data directory must be kept."""
        self.begin(1)
        self.write_early(0)
        self.injector.full(0, True)
        with capturedLogs() as events:
            self.injector.stop(0)
        self.assertIn("only in kvs.journal", "".join(map(formatEvent, events)))

    def test_http_write_in_the_journal(self) -> None:
        """
        An HTTP client whose write is in the journal is not told that nothing was
        written.
        """
        self.begin(1)
        self.injector.full(0, True)
        putting = Answers(self.node(0)).put("k", b'"http"', EMPTY_PAYLOAD)
        self.write_early(0, "SET a 1")
        self.assertRaises(SlowDisk, self.cluster.wait, putting)
        self.injector.full(0, False)
        self.assert_everywhere(b"http")
