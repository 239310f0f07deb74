"""R22: a removal that has seen one try of an addition removes the other one, too."""

from __future__ import annotations

from tests.support.protocol.second_try_case import PROXY, SecondTryCase
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.versions import winner
from twisted_kvs.requests.routing.policy import RoutingPolicy
from twisted_kvs.simulation.world.redis_client import encode_command
from twisted_kvs.simulation.world.values import durable_values

MANY = [str(n) for n in range(500)]
"""Enough members for several pages."""


class RepeatedPutTests(SecondTryCase):
    """The old primary runs the first try, and is cut off before it has answered."""

    def assert_members(self, *present: str, absent: str = "m") -> None:
        self.lines[PROXY].received()
        found = self.everywhere("SMISMEMBER", "k", *present, absent)
        self.assertEqual(found, [[1] * len(present) + [0]] * 4)

    def test_member(self) -> None:
        self.assertEqual(self.repeat("SADD k m other", meanwhile="SREM k m"), 2)
        self.assert_members("other")

    def test_field(self) -> None:
        self.repeat("HSET k f 1 g 2", meanwhile="HDEL k f")
        self.assertEqual(self.everywhere("HGETALL", "k"), [[b"g", b"2"]] * 4)

    def test_job_that_a_worker_has_taken(self) -> None:
        self.repeat("ZADD k 1 job", meanwhile="ZPOPMIN k")
        self.assertEqual(self.everywhere("EXISTS", "k"), [0] * 4)

    def test_whole_key(self) -> None:
        self.lines[PROXY].ask("SADD", "source", "m")
        for command in "SADD k m", "SUNIONSTORE k source", "SMOVE source k m":
            self.repeat(command, meanwhile="DEL k")
            self.assertEqual(self.everywhere("EXISTS", "k"), [0] * 4, command)
            self.setUp()
            self.lines[PROXY].ask("SADD", "source", "m")

    def test_pages(self) -> None:
        self.lines[PROXY].ask("SADD", "k", *MANY)
        self.repeat("SADD k m other", meanwhile="SREM k m")
        self.assert_members("other", "7")
        self.assertEqual(self.everywhere("SCARD", "k"), [len(MANY) + 1] * 4)

    def test_pages_that_are_deleted(self) -> None:
        self.lines[PROXY].ask("SADD", "k", *MANY)
        self.repeat("SADD k m", meanwhile="DEL k")
        self.assertEqual(self.everywhere("SCARD", "k"), [0] * 4)

    def test_move_into_pages(self) -> None:
        self.repeat(f"SADD k m {' '.join(MANY)}", meanwhile="SREM k m")
        self.assert_members(*MANY)

    def test_without_a_removal_the_member_stays(self) -> None:
        self.repeat("SADD k kept", meanwhile="SADD k other")
        self.assert_members("kept", "other")

    def first_try(self, *commands: str) -> None:
        self.mute(self.first)
        self.lines[PROXY].write(b"".join(encode_command(*c.split()) for c in commands))
        self.cluster.advance(0.02)
        self.simulation.injector.cut_off(self.first)

    def test_removal_of_the_second_try(self) -> None:
        self.first_try("SADD k m other")
        self.cluster.advance(6)
        self.assertEqual(self.lines[self.other].ask("SREM", "k", "m"), 1)
        self.heal()
        self.assert_members("other")

    def test_a_later_addition_stays(self) -> None:
        self.first_try("SADD k again", "SADD k m")
        self.lines[self.first].ask("DEL", "k")
        self.cluster.advance(6)
        self.lines[self.other].ask("SADD", "k", "again")
        self.heal()
        self.assert_members("again")

    def write_between(self, repeated: str, removal: str, later: str) -> object:
        """After the removal, the next primary runs a write before the second try."""
        self.first_try(repeated)
        self.assertEqual(self.lines[self.first].ask(*removal.split()), 1)
        return self.before_second_try(later)[0]

    def before_second_try(self, later: str) -> tuple[object, object]:
        """Run a command at the next primary; return its reply, and the proxy's."""
        successor = self.names.index(self.node(PROXY).primary_order.queue()[1])
        self.cluster.advance(0.5)
        me, may_send = self.names[PROXY], RoutingPolicy.may_send
        held = self.patch(
            RoutingPolicy,
            "may_send",
            lambda policy, *args: policy.runtime.me != me and may_send(policy, *args),
        )
        reply = self.lines[successor].ask(*later.split())
        held.restore()
        self.cluster.advance(3)
        [repeated] = self.lines[PROXY].received()
        self.assertIsInstance(repeated, int)
        self.heal()
        return reply, repeated

    def test_a_script_that_takes_its_addition_back(self) -> None:
        """Only its first run does, so the client is told that the member is there."""
        for undo, others in (
            ("'SREM',KEYS[1],'a'", ["one"]),
            ("'SREM',KEYS[1],'a'", MANY),
            ("'DEL',KEYS[1]", ["one"]),
            ("'SET',KEYS[1],'v'", ["one"]),
        ):
            self.lines[PROXY].ask("SADD", "k", "holder", *others)
            script = f"""
                redis.call('SADD', KEYS[1], 'a')
                if redis.call('SISMEMBER', KEYS[1], 'holder') == 0 then return 1 end
                redis.call({undo})
                return 0
            """
            self.mute(self.first)
            self.lines[PROXY].send("EVAL", script, 1, "k")
            self.cluster.advance(0.02)
            self.simulation.injector.cut_off(self.first)
            self.assertEqual(self.before_second_try("SREM k holder"), (1, 1))
            self.assert_members("a", absent="holder")
            self.setUp()

    def test_an_addition_between_the_tries_stays(self) -> None:
        """The second try replaces it, and is then more than a copy of the first."""
        for others in ["one"], MANY:
            self.lines[PROXY].ask("SADD", "k", *others)
            self.assertEqual(self.write_between("SADD k a", "SREM k a", "SADD k a"), 1)
            self.assert_members("a")
            self.setUp()

    def test_an_addition_before_a_second_store_stays(self) -> None:
        self.lines[PROXY].ask("SADD", "source", "a")
        reply = self.write_between("SUNIONSTORE k source", "SREM k a", "SADD k a")
        self.assertEqual(reply, 1)
        self.assert_members("a")

    def test_an_increment_between_the_tries_keeps_the_field(self) -> None:
        reply = self.write_between("HSET k f 1", "HDEL k f", "HINCRBY k f 5")
        self.assertEqual(reply, 5)
        self.assertEqual(self.everywhere("HEXISTS", "k", "f"), [1] * 4)

    def test_member_that_was_written_before(self) -> None:
        """Neither an earlier request nor an earlier step makes the tries differ."""
        self.lines[PROXY].ask("SADD", "k", "m", "other")
        self.cluster.advance(1)
        self.first_try("SADD k m", "SADD k m")
        self.lines[self.first].ask("SREM", "k", "m")
        self.cluster.advance(6)
        self.heal()
        self.assert_members("other")

    def test_a_first_try_that_never_ran(self) -> None:
        self.lines[PROXY].ask("SADD", "k", "kept", "m")
        self.simulation.injector.cut_off(self.first)
        self.lines[PROXY].send("SADD", "k", "kept")
        self.lines[self.first].ask("DEL", "k")
        self.cluster.advance(6)
        self.heal()
        self.assert_members("kept")

    def test_script(self) -> None:
        """Its second run adds another member, which no removal has seen."""
        script = "redis.call('SADD',KEYS[1],redis.call('TIME')[1])"
        self.repeat(f"EVAL {script} 1 k", meanwhile="DEL k")
        self.assertEqual(self.everywhere("SCARD", "k"), [1] * 4)

    def test_records_do_not_pile_up(self) -> None:
        for member in range(5):
            self.lines[PROXY].ask("SADD", "k", member)
        self.cluster.advance(1)
        won = winner(durable_values(self.node(self.first))("k"))
        assert won is not None
        self.assertEqual(len(State.of(won.value).history.pushes), 1)
