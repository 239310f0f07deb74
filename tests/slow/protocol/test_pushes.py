"""R42: a push that two nodes have run is in its list or stream once."""

from __future__ import annotations

from typing import Any

from tests.support.protocol.second_try_case import PROXY, SecondTryCase
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.versions import winner
from twisted_kvs.simulation.world.redis_client import encode_command
from twisted_kvs.simulation.world.values import durable_values

LONG = [b"%d" % n for n in range(40)]
"""More elements than a head holds."""


class RepeatedPushTests(SecondTryCase):
    """The primary runs the proxy's commands, and no other node hears of that."""

    def first_try(self, *commands: str | tuple[str, ...]) -> None:
        self.mute(self.first)
        words = [one.split() if isinstance(one, str) else one for one in commands]
        self.lines[PROXY].write(b"".join([encode_command(*one) for one in words]))
        self.cluster.advance(0.05)

    def crash(self, wait_s: float = 5) -> list[Any]:
        """Kill the primary, and return the replies of the second try."""
        self.simulation.injector.kill(self.first)
        self.simulation.injector.heal()
        self.cluster.advance(wait_s)
        return self.lines[PROXY].received()

    def restart(self) -> None:
        self.simulation.injector.start(self.first)
        self.cluster.advance(3)
        self.lines[self.first] = self.connect(self.first)

    def assert_list(self, *elements: bytes, key: str = "q") -> None:
        self.assertEqual(self.everywhere("LRANGE", key, "0", "-1"), [[*elements]] * 4)
        self.assertEqual(self.everywhere("EXISTS", key), [int(bool(elements))] * 4)

    def records(self) -> int:
        won = winner(durable_values(self.node(self.other))("q"))
        assert won is not None
        return len(State.of(won.value).history.pushes)

    def test_crash(self) -> None:
        self.first_try("RPUSH q job")
        self.assertEqual(self.crash(), [1])
        self.restart()
        self.assert_list(b"job")

    def test_the_key_was_a_hash_whose_field_had_expired(self) -> None:
        line = self.lines[PROXY]
        line.ask("HSET", "q", "a", "1", "b", "2")
        line.ask("HPEXPIRE", "q", "10", "FIELDS", "1", "a")
        self.cluster.advance(0.02)
        line.ask("HDEL", "q", "b")
        self.first_try("RPUSH q job")
        self.assertEqual(self.crash(), [1])
        self.restart()
        self.assert_list(b"job")

    def test_pushes_before_the_first_try_returns(self) -> None:
        self.first_try("RPUSH q a")
        self.crash()
        self.lines[PROXY].ask("RPUSH", "q", "b")
        self.restart()
        self.assert_list(b"a", b"b")

    def test_long_list(self) -> None:
        self.lines[PROXY].ask("RPUSH", "q", *LONG)
        large = "x" * 300
        self.first_try(f"RPUSH q a {large} b", "LPUSH q c")
        self.assertEqual(self.crash(), [43, 44])
        self.restart()
        self.assert_list(b"c", *LONG, b"a", large.encode(), b"b")

    def test_equal_elements_of_a_pipeline_all_stay(self) -> None:
        self.first_try(*["RPUSH q job"] * 50)
        self.assertEqual(self.crash(), [*range(1, 51)])
        self.restart()
        self.assert_list(*[b"job"] * 50)

    def test_stream_keeps_the_id_that_the_client_got(self) -> None:
        self.first_try("XADD s * f v")
        [entry_id] = self.crash()
        self.restart()
        entries = [[entry_id, [b"f", b"v"]]]
        self.assertEqual(self.everywhere("XRANGE", "s", "-", "+"), [entries] * 4)

    def test_transaction(self) -> None:
        self.first_try("MULTI", "SADD queues q", "RPUSH q a", "RPUSH q a", "EXEC")
        self.assertEqual(self.crash()[-1], [1, 1, 2])
        self.restart()
        self.assert_list(b"a", b"a")

    def test_script(self) -> None:
        self.first_try(("EVAL", "return redis.call('RPUSH', KEYS[1], 'a')", "1", "q"))
        self.assertEqual(self.crash(), [1])
        self.restart()
        self.assert_list(b"a")

    def test_a_second_run_that_moves_another_job_loses_neither(self) -> None:
        self.lines[PROXY].ask("RPUSH", "waiting", "a", "b")
        self.first_try("LMOVE waiting q LEFT RIGHT")
        self.cluster.pause(self.process(PROXY))
        self.crash(wait_s=1)
        self.lines[self.other].ask("LPUSH", "waiting", "c", limit_s=4)
        self.cluster.resume(self.process(PROXY))
        self.cluster.advance(4)
        self.assertEqual(self.lines[PROXY].received(), [b"c"])
        self.restart()
        self.assert_list(b"a", b"c")

    def test_popped_before_the_first_try_returns(self) -> None:
        self.first_try("RPUSH q job")
        self.crash()
        self.assertEqual(self.lines[PROXY].ask("LPOP", "q"), b"job")
        self.cluster.advance(20)
        self.restart()
        self.assert_list()

    def test_popped_at_the_old_primary(self) -> None:
        for before in [], LONG:
            self.setUp()
            if before:
                self.lines[PROXY].ask("RPUSH", "q", *before)
            self.repeat("RPUSH q a b c", meanwhile="RPOP q")
            self.assert_list(*before, b"a", b"b")

    def test_deleted_at_the_old_primary(self) -> None:
        self.repeat("RPUSH q a", meanwhile="DEL q")
        self.assert_list()

    def test_other_pushes_of_both_sides_stay(self) -> None:
        self.repeat("RPUSH q job", meanwhile="RPUSH q job")
        self.assert_list(b"job", b"job")
        self.lines[PROXY].ask("RPUSH", "q", "next")
        self.assert_list(b"job", b"job", b"next")

    def test_a_later_request_of_the_same_node(self) -> None:
        """The old primary keeps the record of a request that has no answer yet."""
        line = self.connect(PROXY)
        line.ask("GET", "k")
        self.first_try("RPUSH q a")
        line.send("RPUSH", "q", "b")
        self.cluster.advance(0.1)
        self.crash()
        self.restart()
        elements: Any = self.lines[PROXY].ask("LRANGE", "q", 0, -1)
        self.assertCountEqual(elements, [b"a", b"b"])

    def test_first_try_that_has_arrived_without_its_id(self) -> None:
        self.first_try("RPUSH q job")
        self.repeat_after_restart()

    def test_first_try_with_an_early_date_and_without_its_id(self) -> None:
        """Only its record shows it, because the primary's clock was briefly behind."""
        self.cluster.set_skew(self.names[self.first], -500_000)
        self.first_try("RPUSH q job")
        self.cluster.set_skew(self.names[self.first], 0)
        self.repeat_after_restart()

    def repeat_after_restart(self) -> None:
        self.cluster.pause(self.process(PROXY))
        self.simulation.injector.kill(self.first)
        self.simulation.injector.heal()
        self.restart()
        self.cluster.resume(self.process(PROXY))
        self.cluster.advance(5)
        self.assert_refused(self.lines[PROXY].received()[0], "UNKNOWN")
        self.assert_list(b"job")

    def test_records_do_not_pile_up(self) -> None:
        self.simulation.injector.kill((self.first + 2) % 3)
        for n in range(50):
            self.lines[PROXY].ask("RPUSH", "q", n)
        self.assertEqual(self.records(), 1)
        self.simulation.injector.start((self.first + 2) % 3)
        self.cluster.advance(120)
        for _ in range(3):
            self.cluster.advance(5)
            self.lines[self.first].ask("RPUSH", "q", "local")
        self.cluster.advance(1)
        self.assertEqual(self.records(), 0)
