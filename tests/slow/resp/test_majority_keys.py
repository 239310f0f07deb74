"""Only the side with most members serves the keys of ``KVS_MAJORITY_KEYS`` (R53)."""

from __future__ import annotations

from random import Random
from typing import Any

from twisted.internet.defer import Deferred

from tests.support.resp.long_steps import MANY, outcome, send_together
from tests.support.resp.redis_case import RedisCase
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.results import Rejected, WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.requests.majority import rounds
from twisted_kvs.requests.write import long_writes

PATTERNS = ("m:*",)
WAIT_S = 15


class MajorityCase(RedisCase):
    """A cluster whose first node is the primary, with a client at each node."""

    def begin(self, nodes: int = 3, k: int = 3, **tuned: Any) -> None:
        self.start(nodes, k, majority_keys=PATTERNS, **tuned)
        self.cluster.advance(3)
        self.injector = self.simulation.injector
        self.assertEqual(self.ask(0, "SET m:k old"), "OK")

    def ask(self, at: int, command: str, limit_s: float = WAIT_S) -> object:
        """Send a command over a new connection."""
        return self.connect(at).ask(*command.split(), limit_s=limit_s)

    def cut(self, members: int) -> None:
        """Partition the cluster, and wait until each side has its primary."""
        self.injector.partition(members)
        self.cluster.advance(5)

    def waits(self, at: int) -> str | None:
        why = self.node(at).reports.status().key_patterns.majority_keys_wait
        metrics = {one.name: one.value for one in self.node(at).metrics()}
        self.assertEqual(metrics["kvs_majority_keys_waiting"], bool(why))
        return why


class PartitionTests(MajorityCase):
    """Which side serves."""

    def test_minority_waits(self) -> None:
        """
        The minority refuses commands on majority keys with the reason, and serves other
        keys.
        """
        self.begin()
        self.assertIsNone(self.waits(0))
        self.cut(0b001)
        for command in "GET m:k", "SET m:k new", "INCR m:n", "BLPOP m:q 0":
            reply = self.ask(0, command)
            self.assert_refused(reply, "TRYAGAIN KVS_MAJORITY_KEYS")
            self.assert_refused(reply, "reaches 1 of 3 members")
        self.assertIn("no majority", self.waits(0) or "")
        self.assertEqual(self.ask(0, "INCR cache", 1), 1)
        self.client().put(self.names[0], "m:http", "plain")
        self.assertEqual(self.ask(2, "INCR m:n", 1), 1)
        self.injector.heal()
        self.assertEqual(self.ask(0, "MGET m:k m:n"), [b"old", b"1"])
        self.assertIsNone(self.waits(0))

    def test_served_at_the_heal(self) -> None:
        """A command that waits is not refused if the partition ends in time."""
        self.begin()
        self.cut(0b001)
        self.ask(1, "SET m:lock theirs NX")
        line = self.connect(0)
        line.send("SET", "m:lock", "mine", "NX")
        self.cluster.advance(1)
        self.injector.heal()
        self.assertIsNone(line.answer(limit_s=WAIT_S))

    def test_first_member_breaks_a_tie(self) -> None:
        """In an even split of two or four members, the first member's side serves."""
        for nodes, first in (2, 0b01), (4, 0b0101):
            self.begin(nodes, nodes)
            self.cut(first)
            self.assertEqual(self.ask(0, "INCR m:n"), 1)
            self.assert_refused(self.ask(1, "INCR m:n"), "TRYAGAIN")

    def test_witness(self) -> None:
        """A proxy gives a replica its majority, and no write is missed."""
        self.begin(3, 2)
        self.cut(0b010)
        self.assertEqual(self.ask(0, "SET m:k new"), "OK")
        self.injector.kill(0)
        self.injector.restart(2)
        self.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.ask(1, "GET m:k"), b"new")

    def test_witness_without_data(self) -> None:
        """The next primary waits for the one that has the write, or for its removal."""
        for is_lost in False, True:
            self.begin(3, 1)
            self.assertEqual(self.ask(0, "SET m:k new"), "OK")
            self.injector.kill(0)
            for at in 1, 2:
                self.injector.restart(at)
            self.cluster.advance(10)
            self.assert_refused(self.ask(1, "GET m:k"), "TRYAGAIN")
            if is_lost:
                self.change_view(1, "remove", self.names[0])
                self.cluster.advance(70)
            else:
                self.injector.start(0)
                self.cluster.advance(1)
            self.assertEqual(self.ask(1, "GET m:k"), None if is_lost else b"new")

    def test_replica_that_was_away(self) -> None:
        """A replica does not serve if its witness knows of a write that it lacks."""
        self.begin(3, 2)
        self.injector.kill(1)
        self.assertEqual(self.ask(0, "SET m:k new"), "OK")
        self.injector.kill(0)
        self.injector.restart(2)
        self.injector.start(1)
        self.cluster.advance(10)
        self.assert_refused(self.ask(1, "GET m:k"), "lacks writes")
        self.assertIn("start that node", self.waits(1) or "")
        self.injector.start(0)
        self.assertEqual(self.ask(1, "GET m:k"), b"new")

    def test_primary_reaches_one(self) -> None:
        """Another replica takes over, since it reaches a majority."""
        self.begin(5, 5)
        for at in 2, 3, 4:
            self.cluster.network.cut(self.names[0], self.names[at])
            self.cluster.network.cut(self.names[at], self.names[0])
        self.cluster.advance(30)
        self.assertEqual([self.ask(at, "GET m:k") for at in (1, 2)], [b"old"] * 2)

    def test_majority_is_lost_for_good(self) -> None:
        """The last member serves when the others are removed."""
        self.begin()
        for at in 0, 1:
            self.injector.kill(at)
        self.assert_refused(self.ask(2, "GET m:k"), "remove the members")
        for at in 0, 1:
            self.change_view(2, "remove", self.names[at])
        self.assertEqual(self.ask(2, "APPEND m:k er"), 5)


class OtherKeysTests(MajorityCase):
    """The primary dies with a large transaction that no other replica has."""

    def write_much(self, *commands: str) -> None:
        self.patch(long_writes, "APPLIED_MAX", 10)
        self.begin()
        for node in self.nodes()[1:]:
            self.patch(node.replication.delta_receiver, "may_take", lambda *_: False)
        send_together(self.connect(0), "SLEEP 1", f"MSET {MANY}", *commands)
        self.cluster.advance(4)

    def test_they_are_not_needed(self) -> None:
        """
        The next primary does not wait for the other keys, whether a majority key was
        read or written last.
        """
        for command, count in ("GET m:n", 0), ("INCR m:n", 1):
            self.write_much()
            self.assertEqual(self.ask(0, command) or 0, count)
            self.injector.kill(0)
            self.assertEqual(self.ask(1, "INCR m:n"), count + 1)
            self.assertEqual(self.ask(2, "GETDEL m:n"), b"%d" % (count + 1))
            self.assertEqual(self.ask(2, "MGET m:n m7"), [None, None])

    def test_after_a_restart(self) -> None:
        """The store still knows which writes are those of majority keys."""
        self.write_much()
        needed = self.node(0).requests.routing.majority.rounds._needed()
        self.injector.restart(0)
        self.assertEqual(
            self.node(0).requests.routing.majority.rounds._needed(), needed
        )

    def test_replaced_in_its_commit(self) -> None:
        """A vote names a write even if one of another actor replaces it at once."""
        self.begin()
        node, wall_us = self.node(0), self.node(0).runtime.wall_us()
        first = node.replica.put("m:k", b"1", Payload({}, 0), wall_us=wall_us)
        node.replica.take_incarnation(Random(1))
        node.replica.put("m:k", b"2", first.payload, wall_us=wall_us)
        node.committer.kick()
        self.cluster.advance(1)
        self.assertIn(
            first.version.dot, node.requests.routing.majority.rounds._needed().items()
        )

    def test_with_a_majority_key(self) -> None:
        """The other replicas wait for the transaction if it writes a majority key."""
        self.write_much("SET m:k new")
        self.assertEqual(self.ask(0, "GET m:k"), b"new")
        self.injector.kill(0)
        self.assert_refused(self.ask(1, "GET m:k"), "TRYAGAIN")


class PrimaryTests(MajorityCase):
    """The old primary stops before the next one begins."""

    def test_no_write_in_a_new_partition(self) -> None:
        """An idle primary asks before it writes, so nothing appears at the heal."""
        self.begin()
        self.cluster.advance(0.2)
        self.injector.partition(0b001)
        self.assert_refused(self.ask(0, "INCR m:n"), "TRYAGAIN")
        self.injector.heal()
        self.assertIsNone(self.ask(0, "GET m:n"))

    def test_many_rounds_while_a_replica_is_paused(self) -> None:
        """
        Questions to a paused replica do not pile up, and it votes again afterwards.
        """
        self.begin()
        line = self.connect(0)
        self.injector.pause(2, 2000)
        line.ask("INCR", "m:n")
        for _ in range(300):
            line.ask("GET", "m:n")
        self.cluster.advance(3)
        self.injector.stop(1)
        self.assertEqual(line.ask("INCR", "m:n"), 2)

    def test_unconfirmed_write(self) -> None:
        """
        An unconfirmed write does not grant the lock, and no read at its node shows it.
        """
        self.begin()
        self.injector.partition(0b001)
        lines = self.connect(0), self.connect(0)
        self.patch(rounds, "RECENT_S", 1)
        lines[0].send("SET", "m:lock", "first", "NX")
        self.cluster.advance(1)
        lines[1].send("GET", "m:lock")
        self.assertEqual(self.ask(1, "SET m:lock second NX"), "OK")
        self.injector.heal()
        self.cluster.advance(WAIT_S)
        self.assert_refused(lines[0].answer(), "UNKNOWN")
        self.assertEqual(lines[1].received(), [b"second"])

    def test_suspended(self) -> None:
        """A primary whose clock has stood still does not answer from its old state."""
        self.begin()
        primary = self.cluster.processes[0]
        line = self.connect(0)
        line.ask("GET", "m:k")
        self.cluster.pause(primary, frozen=True)
        self.cluster.advance(5)
        self.assertEqual(self.ask(1, "SET m:k new"), "OK")
        self.patch(self.node(0).replication.pulls, "pull", lambda *_, **__: Deferred())
        self.cluster.resume(primary)
        self.assertEqual(line.ask("GET", "m:k", limit_s=WAIT_S), b"new")

    def test_read_from_before_the_heal(self) -> None:
        """
        A read from before the heal runs again, even if the missed write arrives before
        the next round.
        """
        self.begin()
        self.cut(0b001)
        self.assertEqual(self.ask(1, "SET m:k new"), "OK")
        self.cluster.advance(3)
        node, line = self.node(0), self.connect(0)
        line.ask("GET", "plain")
        held: Deferred[bool] = Deferred()
        waits = self.patch(
            node.requests.routing.majority.rounds, "next", lambda *until: until and held
        )
        line.send("GET", "m:k")
        self.cluster.advance(0.5)
        self.injector.heal()
        self.cluster.advance(3)
        waits.restore()
        node.requests.routing.majority.rounds.next().chainDeferred(held)
        self.assertEqual(line.answer(limit_s=WAIT_S), b"new")

    def test_cached_verdict(self) -> None:
        """A forwarded step that has written nothing runs anew after a refusal."""
        self.begin(5, 5)
        line = self.connect(1)
        line.ask("GET", "m:k")
        line.ask("SET", "m:k", "old")
        self.injector.partition(0b00011)
        frozen = self.cluster.processes[:2]
        for one in frozen:
            self.cluster.pause(one, frozen=True)
        self.cluster.advance(6)
        self.assertEqual(self.ask(2, "SET m:k new"), "OK")
        for one in frozen:
            self.cluster.resume(one)
        line.send("SET", "m:k", "x", "NX", "GET")
        self.cluster.advance(0.5)
        self.injector.heal()
        self.assertEqual(line.answer(limit_s=WAIT_S), b"new")

    def test_vote_is_kept(self) -> None:
        """A member votes for no second process, also not after its restart."""
        self.begin()
        voted_at = self.cluster.clock.seconds()
        self.injector.kill(0)
        self.injector.restart(2)
        self.assertEqual(self.ask(1, "SET m:k new"), "OK")
        self.assertGreater(self.cluster.clock.seconds() - voted_at, 2)

    def test_orderly_restart(self) -> None:
        """No command fails, and each counts once."""
        self.begin()
        line, replies = self.connect(2), list[object]()
        line.send("INCR", "m:n")

        def count() -> bool:
            for reply in line.received():
                replies.append(reply)
                line.send("INCR", "m:n")
            return False

        for at in 0, 1:
            stopping = self.cluster.stop(self.cluster.processes[0])
            self.cluster.advance(4, until=count)
            self.successResultOf(stopping)
            self.injector.start(at)
            self.cluster.advance(4, until=count)
        self.assertEqual(replies, [*range(1, len(replies) + 1)])
        self.assertGreater(len(replies), 500)


class CommandTests(MajorityCase):
    """No kind of request gets around the majority."""

    def test_all_ways(self) -> None:
        """
        Undeclared keys, READONLY, transactions, long steps and conditions all need the
        majority.
        """
        self.begin(4)
        for is_cut in False, True:
            if is_cut:
                self.cut(0b0110)
            lines = [self.connect(1) for _ in range(5)]
            lines[0].send("EVAL", "return redis.call('incr', 'm:n')", 0)
            lines[1].send("EVAL_RO", "return redis.call('get', 'm:k')", 0)
            lines[2].ask("READONLY")
            lines[2].send("GET", "m:k")
            send_together(lines[3], "SET plain 1", "SET m:a 1")
            send_together(lines[4], "SLEEP 3", "SET m:b 1")
            self.cluster.advance(WAIT_S)
            replies = list(map(outcome, lines))
            for reply in replies if is_cut else ():
                self.assert_refused(reply, "TRYAGAIN")
            if not is_cut:
                self.assertEqual(replies, [1, b"old", b"old", ["OK"] * 2, [None, "OK"]])
        lock = Write("m:lock", b'"me"', ())
        result = self.cluster.wait(
            self.node(1).writes.change(Operation.PUT, (lock,), EMPTY_PAYLOAD)
        )
        assert isinstance(result, Rejected)
        self.assertEqual(result.code, "no_majority")

    def test_pipeline(self) -> None:
        """The other commands of a pipeline have their replies."""
        self.begin()
        self.cut(0b001)
        line = self.connect(0)
        for key in "a", "m:a", "b":
            line.send("INCR", key)
        self.cluster.advance(WAIT_S)
        first, refused, last = line.received()
        self.assertEqual((first, last), (1, 1))
        self.assert_refused(refused, "TRYAGAIN")

    def test_copied_requests(self) -> None:
        """A message that arrives twice causes no error, and counts once."""
        self.begin()
        self.cluster.network.faults.duplicate = 1
        self.assertEqual([self.ask(1, "INCR m:n") for _ in range(9)], [*range(1, 10)])

    def test_retry_over_http(self) -> None:
        """A confirmed request with an id gets its first result, at any node."""
        self.begin()
        lock, options = Write("m:lock", b'"me"', ()), RequestOptions(id="once")
        results: list[Any] = [
            self.cluster.wait(
                node.writes.change(Operation.PUT, (lock,), EMPTY_PAYLOAD, options)
            )
            for node in self.nodes()
        ]
        self.assertEqual([one.repeated for one in results], [False, True, True])

    def test_expired_id(self) -> None:
        """A request whose id is forgotten needs a majority again."""
        self.begin()
        options = RequestOptions(id="once")
        lock = Write("m:lock", b'"me"', ())

        def take() -> object:
            writes = self.node(0).writes
            put = writes.change(Operation.PUT, (lock,), EMPTY_PAYLOAD, options)
            self.cluster.advance(WAIT_S, until=lambda: put.called)
            return self.successResultOf(put)

        self.assertIsInstance(take(), WriteOutcome)
        self.ask(0, "DEL m:lock")
        executed = self.node(0).replica.executed
        self.cluster.advance(130)
        self.assertIsNone(executed.find("once"))
        self.ask(0, "GET m:k")
        self.injector.partition(0b001)
        self.assertNotIsInstance(take(), WriteOutcome)

    def test_http_limit(self) -> None:
        """A conditional write is answered within a second in a new partition."""
        self.begin()
        self.cluster.advance(0.3)
        self.injector.partition(0b001)
        lock, began = Write("m:lock", b'"me"', ()), self.cluster.clock.seconds()
        put = self.node(0).writes.change(Operation.PUT, (lock,), EMPTY_PAYLOAD)
        self.cluster.advance(WAIT_S, until=lambda: put.called)
        self.successResultOf(put)
        self.assertLess(self.cluster.clock.seconds() - began, 1)

    def test_plain_waiter(self) -> None:
        """
        A blocked client that also names a majority key holds up a plain one only until
        a round fails.
        """
        self.begin()
        first, second = self.connect(0), self.connect(0)
        first.send("BLPOP", "m:q", "q", 0)
        self.cluster.advance(0.1)
        second.send("BLPOP", "q", 0)
        self.cluster.advance(0.1)
        self.injector.partition(0b001)
        self.cluster.advance(0.3)
        self.ask(0, "RPUSH q a")
        began = self.cluster.clock.seconds()
        self.assertEqual(second.answer(limit_s=WAIT_S), [b"q", b"a"])
        self.assertLess(self.cluster.clock.seconds() - began, 3)

    def test_waiters_keep_their_place(self) -> None:
        """
        Blocked clients keep their order even if the push comes from a long step, or
        from a request that needs no majority.
        """
        for key, slow_step in ("q", ()), ("q", ("SLEEP 1",)), ("m:q", ("SLEEP 1",)):
            self.begin()
            first, second, pusher = self.connect(1), self.connect(2), self.connect(0)
            first.send("BLPOP", "m:q", "q", 0)
            self.cluster.advance(0.1)
            second.send("BLPOP", key, 0)
            self.cluster.advance(0.1)
            send_together(pusher, *slow_step, f"RPUSH {key} a")
            pusher.received()
            pusher.answer(limit_s=3)
            self.assertIsNone(pusher.ask("LPOP", key))
            self.cluster.advance(0.1)
            self.assertEqual(first.received(), [[key.encode(), b"a"]])

    def test_pusher_does_not_overtake(self) -> None:
        """A pop in the pusher's own pipeline comes after that of the waiting client."""
        self.begin()
        waiter, pusher = self.connect(1), self.connect(0)
        waiter.send("BLPOP", "m:q", "q", 0)
        self.cluster.advance(0.3)
        pusher.write(b"RPUSH q a\r\nLPOP q\r\n")
        self.cluster.advance(0.5)
        self.assertEqual(pusher.received(), [1, None])

    def test_unconfirmed_delivery(self) -> None:
        """
        An unconfirmed delivery is undone, so the group gets the entry after the heal.
        """
        self.begin()
        self.ask(0, "XGROUP CREATE m:s g $ MKSTREAM")
        worker = self.connect(0)
        worker.send("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "m:s", ">")
        self.cluster.advance(0.3)
        self.ask(0, "SET m:k 1")
        self.injector.partition(0b001)
        self.ask(0, "XADD m:s * a 1")
        self.cluster.advance(WAIT_S)
        self.assert_refused(worker.answer(), "TRYAGAIN")
        self.injector.heal()
        self.cluster.advance(WAIT_S)
        read = self.ask(1, "XREADGROUP GROUP g other STREAMS m:s >")
        self.assertIn("[b'a', b'1']", str(read))

    def test_blocked_client(self) -> None:
        """
        A blocked client gets an element only when a majority has confirmed the pop.
        """
        self.begin()
        worker = self.connect(0)
        worker.send("BLPOP", "m:q", 0)
        self.cluster.advance(0.1)
        self.ask(1, "RPUSH m:q first")
        self.assertEqual(worker.answer(limit_s=0.05), [b"m:q", b"first"])
        worker.send("BLPOP", "m:q", 0)
        self.cluster.advance(0.1)
        self.patch(rounds, "RECENT_S", 1)
        self.injector.partition(0b001)
        self.assert_refused(self.ask(0, "RPUSH m:q second"), "UNKNOWN")
        self.assertNotIn([b"m:q", b"second"], worker.received())

    def test_redelivery(self) -> None:
        """An element returns if its client's node dies."""
        self.begin(4)
        self.ask(0, "RPUSH m:q job")
        self.connect(3).send("LPOP", "m:q")
        applied = self.node(0).replica.antichains.applied
        before = applied("m:q")
        self.cluster.advance(1, until=lambda: applied("m:q") != before)
        self.injector.kill(3)
        self.assertEqual(self.ask(1, "BLPOP m:q 10"), [b"m:q", b"job"])


class SiteTests(SitesCase):
    """Two sites."""

    def test_order_and_cut(self) -> None:
        """The keys are ordered; the site with the first member goes on."""
        self.spread("abab", 80, k=4, majority_keys=PATTERNS)
        for number, line in enumerate(self.lines * 2, 1):
            self.assertEqual(line.ask("INCR", "m:n"), number)
        self.simulation.injector.partition(0b0101)
        self.assertEqual(self.lines[2].ask("INCR", "m:n", limit_s=WAIT_S), 9)
        self.cluster.advance(4)
        self.assert_refused(
            self.lines[1].ask("INCR", "m:n", limit_s=WAIT_S), "TRYAGAIN"
        )
        self.assertEqual(self.lines[1].ask("INCR", "n", limit_s=0.05), 1)
        self.simulation.injector.heal()
        self.assertEqual(self.lines[1].ask("INCR", "m:n", limit_s=WAIT_S), 10)
