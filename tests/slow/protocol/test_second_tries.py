"""R22: a node's second try of a write loses against what has replaced the first."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.second_try_case import PROXY, SecondTryCase
from tests.support.protocol.written import play
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Hidden, Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.requests.second_tries import SecondTries
from twisted_kvs.web.answers import Answers

HOUR_S = 3600


class HttpTests(SynchronousTestCase):
    """The checkers judge these histories."""

    def replace_first_try(self, draws: range, before: str = "") -> None:
        for draw in draws:
            simulation = play(
                f"{before}advance milliseconds=12000; "
                f"replace_first_try node=n0 key=0 draw={draw}; "
                "advance milliseconds=2000",
                nodes=4,
                k=3,
                seed=draw,
            )
            self.assertEqual(simulation.events["first try replaced"], 1)

    def test_at_a_replica_and_at_the_proxy(self) -> None:
        self.replace_first_try(range(4))

    def test_replaced_at_a_node_that_lacks_the_first_try(self) -> None:
        """That may be the node which makes the second try."""
        self.replace_first_try(range(4, 16))

    def test_a_retry_at_a_node_that_has_met_no_peer_is_marked(self) -> None:
        """The node has the record of another node's write from its disk."""
        simulation = play(
            "batch node=n0; put_padded node=n4 seconds=1 size=400; "
            "split_all node=n3 groups=2 gap_ms=400; repeat node=n3",
            nodes=2,
            k=2,
            seed=96,
        )
        self.assertEqual(simulation.events["write stale"], 1)

    def test_clocks_that_are_wrong_by_hours(self) -> None:
        for node, seconds in (0, -HOUR_S), (1, -HOUR_S), (2, -HOUR_S), (3, HOUR_S):
            skew = f"skew node=n{node} seconds={seconds}; "
            self.replace_first_try(range(0, 16, 5), skew)


class RedisTests(SecondTryCase):
    """The second try runs at the next primary."""

    def test_set(self) -> None:
        for command in "SET k first", "SET k first EX 900", "MSET k first j 1":
            self.setUp()
            self.assertEqual(self.repeat(command, meanwhile="SET k second"), "OK")
            self.assertEqual(self.everywhere("GET", "k"), [b"second"] * 4)

    def test_set_and_delete(self) -> None:
        self.repeat("SET k first", meanwhile="DEL k")
        self.assertEqual(self.everywhere("GET", "k"), [None] * 4)

    def test_delete_and_set(self) -> None:
        self.lines[PROXY].ask("SET", "k", "old")
        self.assertEqual(self.repeat("DEL k", meanwhile="SET k second"), 1)
        self.assertEqual(self.everywhere("GET", "k"), [b"second"] * 4)

    def test_conditional_write(self) -> None:
        self.assertEqual(self.repeat("SETNX k first", meanwhile="SET k second"), 1)
        self.assertEqual(self.everywhere("GET", "k"), [b"second"] * 4)

    def test_set_of_a_counter(self) -> None:
        self.lines[PROXY].ask("INCR", "k")
        self.repeat("SET k first", meanwhile="SET k second")
        self.assertEqual(self.everywhere("GET", "k"), [b"second"] * 4)

    def test_set_and_delete_of_a_counter(self) -> None:
        self.lines[PROXY].ask("INCR", "k")
        self.repeat("SET k first", meanwhile="DEL k")
        self.assertEqual(self.everywhere("GET", "k"), [None] * 4)

    def test_field(self) -> None:
        self.repeat("HSET h f first", meanwhile="HSET h f second")
        self.assertEqual(self.everywhere("HGET", "h", "f"), [b"second"] * 4)

    def test_field_of_a_hash_with_ttls(self) -> None:
        """Such a hash has no records of its requests, so the dates decide."""
        self.lines[PROXY].ask("HSET", "h", "other", 1)
        self.lines[PROXY].ask("HEXPIRE", "h", 900, "FIELDS", 1, "other")
        self.test_field()

    def test_ids_that_were_lost_in_a_restart(self) -> None:
        self.patch(Replica, "compactable", False)
        self.assertEqual(self.repeat_after_restart(), "OK")

    def test_ids_that_were_lost_and_a_past_that_was_forgotten(self) -> None:
        self.assert_refused(self.repeat_after_restart(), "UNKNOWN")

    def repeat_after_restart(self) -> object:
        """Let the next primary have both writes, and no record of the first."""
        injector = self.simulation.injector
        self.mute(self.first)
        self.lines[PROXY].send("SET", "k", "first")
        self.cluster.advance(0.02)
        self.lines[self.first].ask("SET", "k", "second")
        self.cluster.pause(self.process(PROXY))
        injector.kill(self.first)
        injector.heal()
        injector.start(self.first)
        self.cluster.advance(2)
        self.cluster.resume(self.process(PROXY))
        self.cluster.advance(5)
        [reply] = self.lines[PROXY].received()
        self.assertEqual(self.lines[PROXY].ask("GET", "k"), b"second")
        return reply

    def overtake(self, command: str, *, old: str, new: str) -> None:
        self.assertIn(self.overtaken(command, old=old, new=new), (["OK"], [2]))
        self.heal()

    def overtaken(self, command: str, *, old: str, new: str) -> list[object]:
        """Let the new primary run a command before the proxy's second try."""
        injector = self.simulation.injector
        self.mute(self.first)
        self.lines[PROXY].send(*command.split())
        self.cluster.advance(0.02)
        injector.cut_off(self.first)
        self.lines[self.first].ask(*old.split())
        self.cluster.advance(0.2)
        self.cluster.pause(self.process(PROXY))
        self.cluster.advance(3.2)
        self.lines[self.other].ask(*new.split())
        self.cluster.resume(self.process(PROXY))
        self.cluster.advance(3)
        return [*self.lines[PROXY].received()]

    def test_a_write_of_the_new_primary_is_not_lost(self) -> None:
        self.overtake("SET k first", old="SET k second", new="SET k third")
        self.assertEqual(self.everywhere("GET", "k"), [b"third"] * 4)

    def test_a_delete_removes_old_members_after_such_a_write(self) -> None:
        self.lines[PROXY].ask("SADD", "k", "old")
        self.cluster.advance(1)
        self.assertEqual(self.overtaken("DEL k", old="GET j", new="SADD k new"), [1])
        self.assertEqual(self.lines[PROXY].ask("SISMEMBER", "k", "old"), 0)

    def test_a_delete_that_cannot_tell_which_members_are_newer(self) -> None:
        """It must not report success, and leave the old ones."""
        self.lines[PROXY].ask("SADD", "k", "old")
        self.cluster.advance(1)
        self.patch(SecondTries, "remembers", lambda *_: False)
        self.patch(Replica, "compactable", False)
        [reply] = self.overtaken("DEL k", old="GET j", new="SADD k new")
        self.assertIn("UNKNOWN", str(reply))

    def test_a_second_try_that_builds_on_such_a_write(self) -> None:
        self.overtake("APPEND k a", old="GET k", new="APPEND k b")
        self.assertEqual(self.everywhere("GET", "k"), [b"ba"] * 4)

    def test_a_second_try_that_copies_such_a_write(self) -> None:
        self.lines[PROXY].ask("SET", "j", "old")
        self.assertEqual(self.overtaken("COPY j k", old="GET k", new="SET j new"), [1])
        self.heal()
        self.assertEqual(self.everywhere("GET", "k"), [b"new"] * 4)


class PlainWriteTests(SecondTryCase):
    """What a second try still replaces."""

    def test_batch(self) -> None:
        """Only the key that was written again shows another value."""
        for at in range(3):
            self.mute(at)
        writes = Write("k", b'"first"'), Write("j", b'"first"')
        proxy = Answers(self.node(PROXY))
        answer = proxy.change(Operation.BATCH, writes, EMPTY_PAYLOAD)
        self.cluster.advance(0.1)
        [taker] = [n for n in self.names if self.value(n)]
        self.cluster.client().put(taker, "k", "second")
        self.assertEqual(self.cluster.wait(answer).status, 200)
        self.heal()
        self.assertEqual(self.everywhere("MGET", "k", "j"), [[b"second", b"first"]] * 4)

    def test_restored_siblings_have_the_actor_of_their_winner(self) -> None:
        """A second try that spares a version writes under a new actor."""
        self.patch(SecondTries, "remembers", lambda *_: False)
        for at in range(3):
            self.mute(at)
        options = RequestOptions(hidden={"k": (Hidden(b'"loser"', 0),)})
        writes, proxy = (Write("k", b'"winner"'),), Answers(self.node(PROXY))
        answer = proxy.change(Operation.BATCH, writes, EMPTY_PAYLOAD, options)
        self.cluster.advance(0.1)
        [taker] = [n for n in self.names if self.value(n)]
        for name in set(self.names[:3]) - {taker}:
            self.cluster.client().put(name, "k", "later")
        self.simulation.injector.heal()
        self.simulation.injector.cut_off(self.names.index(taker))
        self.assertEqual(self.cluster.wait(answer).status, 200)
        self.heal()
        versions = self.node(0).replica.antichains.durable("k")
        winners, losers = (
            {one.actor for one in versions if one.value == value}
            for value in (b'"winner"', b'"loser"')
        )
        self.assertEqual(len(winners), 2)
        self.assertEqual(losers, winners)

    def value(self, name: Name) -> bool:
        return self.cluster.nodes[name].replica.has_value("k")

    def test_replaced_at_the_forwarder(self) -> None:
        """The next replica lacks that write, and must not be told to replace it."""
        injector, proxy = self.simulation.injector, self.node(PROXY)
        for at in range(3):
            self.mute(at)
        answer = Answers(proxy).put("k", b'"first"', EMPTY_PAYLOAD)
        self.cluster.advance(0.1)
        [taker] = [self.cluster.nodes[n] for n in self.names if self.value(n)]
        # A proxy writes like this when it reaches no replica.
        seen = taker.replica.read("k", EMPTY_PAYLOAD).payload
        proxy.replica.put("k", b'"second"', seen, wall_us=proxy.runtime.wall_us())
        proxy.committer.kick()
        injector.heal()
        injector.cut_off(self.names.index(taker.me))
        self.cluster.wait(answer)
        self.heal()
        self.assertEqual(self.everywhere("GET", "k"), [b"second"] * 4)

    def test_a_second_try_replaces_a_value_from_a_fast_clock(self) -> None:
        self.simulation.injector.skew(0, HOUR_S)
        for key in "abc":
            self.cluster.client().put(self.names[0], key, "old")
        self.cluster.advance(2)
        self.cluster.pause(self.process(1))
        # The proxy sends one of the three to the paused replica.
        proxy = Answers(self.node(PROXY))
        for answer in [proxy.put(key, b'"new"', EMPTY_PAYLOAD) for key in "abc"]:
            self.cluster.wait(answer)
        self.cluster.resume(self.process(1))
        self.cluster.advance(2)
        self.assertEqual(self.everywhere("MGET", *"abc"), [[b"new"] * 3] * 4)
