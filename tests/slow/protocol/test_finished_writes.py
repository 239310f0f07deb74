"""R3, R9, R23: a delete or a condition never misses a write that has finished."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.protocol.written import play
from tests.support.requests.write.change_case import (
    BATCH,
    DELETE,
    NO_VALUE,
    PUT,
    ChangeCase,
    fields,
    header,
)
from tests.support.resp.long_steps import outcome, send_together
from tests.support.resp.notifications import PATTERN, told
from tests.support.resp.order_case import FailoverCase
from tests.support.resp.sites_case import LOCAL_S, SitesCase
from twisted_kvs.core.errors import SlowDisk
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.requests.freshness.finished_writes import FinishedWrites
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites
from twisted_kvs.web.answers import Answers

SCRIPT = "return redis.call('UNLINK', KEYS[1])"
DELETES: dict[str, list[tuple[str, ...]]] = {
    "del": [("DEL", "del")],
    "unlink": [("UNLINK", "unlink")],
    "getdel": [("GETDEL", "getdel")],
    "expire": [("EXPIRE", "expire", "-1")],
    "multi": [("MULTI",), ("DEL", "multi"), ("EXEC",)],
    "script": [("EVAL", SCRIPT, "1", "script")],
}
"""By key, the commands that delete it."""
NOTHING_FOUND = [0, 0, None, 0, [0], 0]


class BothPortsCase(FailoverCase, ChangeCase):
    """Node 0 is the primary, and node 3 a proxy."""

    def delete_each(self, at: int) -> list[object]:
        """Run all ``DELETES``; return the last reply of each."""
        ask = self.lines[at].ask
        return [[ask(*one) for one in commands][-1] for commands in DELETES.values()]

    def fill(self, at: int, *keys: str) -> None:
        writes = [Write(key, b'"old"') for key in keys]
        self.assertEqual(self.ask(at, BATCH, *writes).status, 200)

    def assert_gone(self, *keys: str) -> None:
        self.cluster.network.heal()
        self.cluster.advance(6)
        self.assertEqual(self.everywhere("MGET", *keys), [[None] * len(keys)] * 4)

    def commits(self) -> list[int]:
        return [node.replica.last_commit for node in self.nodes()]

    def took_s(self, at: int, write: Write) -> float:
        began = self.cluster.clock.seconds()
        self.assertLess(self.ask(at, PUT, write).status, 300)
        return self.cluster.clock.seconds() - began


class LaterDeleteTests(BothPortsCase):
    """One side writes a key, and the other side, which lacks it, deletes it later."""

    def test_commands_after_a_failover(self) -> None:
        self.simulation.injector.cut_off(0)
        self.cluster.advance(6)
        self.fill(0, *DELETES)
        self.assertEqual(self.delete_each(1), NOTHING_FOUND)
        self.assert_gone(*DELETES)

    def test_commands_in_the_first_second_of_a_cut(self) -> None:
        """The primary has a lease, and believes all members alive."""
        self.cluster.advance(1)
        self.delete_each(0)
        self.simulation.injector.cut_off(0)
        self.fill(1, *DELETES)
        self.assertEqual(self.delete_each(0), NOTHING_FOUND)
        self.assert_gone(*DELETES)

    def test_a_lease_outlasts_a_failed_push(self) -> None:
        """The member knows of the cut at once, but the primary does not."""
        self.lines[0].ask("DEL", "k")
        self.simulation.injector.cut_off(0)
        self.node(1).members.skip(self.names[0])
        self.fill(1, "k")
        self.assertEqual(self.lines[0].ask("DEL", "k"), 0)
        self.assert_gone("k")

    def test_a_member_that_does_not_wait_gives_no_lease(self) -> None:
        self.begin(write_copies=1)
        self.lines[0].ask("DEL", "k")
        self.simulation.injector.cut_off(0)
        self.fill(1, "k")
        self.assertEqual(self.lines[0].ask("DEL", "k"), 0)
        self.assert_gone("k")

    def test_write_of_a_cut_off_proxy(self) -> None:
        self.simulation.injector.cut_off(3)
        self.fill(3, "k")
        self.assertEqual(self.lines[0].ask("DEL", "k"), 0)
        self.assert_gone("k")

    def test_http(self) -> None:
        self.simulation.injector.cut_off(0)
        self.fill(0, "k", "a", "b")
        self.fill(1, "here")
        for at in 1, 3:
            missed = self.ask(at, DELETE, Write("k"))
            self.assertEqual(missed.status, 404)
            self.assertEqual(set(fields(missed)), {"result", "msg"})
        batch = self.ask(
            1, BATCH, Write("a"), Write("here"), Write("c", b"1"), Write("b")
        )
        results = fields(batch)["writes"]
        self.assertEqual([one["status"] for one in results], [404, 200, 201, 404])
        self.assert_gone("k", "a", "b", "here")
        expected = Write("c", b"2", (results[2]["etag"],))
        self.assertEqual(self.ask(1, PUT, expected).status, 200)

    def test_a_put_after_a_404_needs_no_payload(self) -> None:
        """The body of a 404 has none, and the deleting node's clock may be ahead."""
        self.simulation.injector.skew(1, 1)
        keys = [f"k{number}" for number in range(6)]
        for key in keys:
            self.assertEqual(self.ask(1, DELETE, Write(key)).status, 404)
            self.assertEqual(self.ask(2, PUT, Write(key, b'"new"')).status, 201)
        self.cluster.advance(3)
        self.assertEqual(self.everywhere("MGET", *keys), [[b"new"] * 6] * 4)

    def test_a_later_write_beats_the_tombstone(self) -> None:
        self.simulation.injector.cut_off(0)
        self.assertEqual(self.lines[0].ask("DEL", "k"), 0)
        self.fill(1, "k")
        self.cluster.network.heal()
        self.cluster.advance(6)
        self.assertEqual(self.everywhere("GET", "k"), [b"old"] * 4)

    def test_a_repeated_delete_spares_a_newer_value(self) -> None:
        for nodes, at in (4, 0), (4, 3), (1, 0):
            self.start(nodes, k=min(nodes, 3))
            self.cluster.advance(2)
            self.assertEqual(self.ask(at, DELETE, Write("k"), id="7").status, 404)
            self.fill(0, "k")
            self.assertEqual(self.ask(at, DELETE, Write("k"), id="7").status, 404)
            self.assertEqual(self.value(0, "k"), "old")


class HealthyDeleteTests(BothPortsCase):
    """A cache deletes keys that do not exist."""

    def test_no_commit(self) -> None:
        self.cluster.advance(5)
        before = self.commits()
        for at in range(4):
            self.assertEqual(self.delete_each(at), NOTHING_FOUND)
            self.cluster.advance(1)
        self.assertEqual(self.commits(), before)

    def test_only_the_first_waits_for_the_members(self) -> None:
        line, now, waits = self.lines[0], self.cluster.clock.seconds, []
        pulls = self.node(0).replication.pulls
        self.cluster.advance(1)
        before = pulls.pulls
        for _ in range(50):
            began = now()
            line.ask("DEL", "k")
            waits.append(now() - began)
            self.cluster.advance(0.02)
        self.assertLess(max(waits[1:]), waits[0])
        self.assertLess(pulls.pulls - before, 3 * 15)

    def test_a_watcher_is_not_aborted(self) -> None:
        self.lines[1].ask("WATCH", "k")
        self.cluster.advance(1)
        self.assertEqual(self.lines[2].ask("DEL", "k"), 0)
        replies = self.pipeline(self.lines[1], "MULTI", "SET x 1", "EXEC")
        self.assertEqual(replies[-1], ["OK"])

    def test_no_commit_for_a_long_transaction(self) -> None:
        self.cluster.advance(5)
        before = self.commits()
        send_together(self.lines[0], "SLEEP 0.3", "DEL k")
        self.cluster.advance(3)
        self.assertEqual(outcome(self.lines[0]), [None, 0])
        self.assertEqual(self.commits(), before)

    def test_no_commit_for_an_expired_key(self) -> None:
        self.lines[0].ask("SET", "k", "v", "PX", 300)
        self.cluster.advance(0.31)
        before = self.node(0).replica.last_commit
        self.assertEqual(self.lines[0].ask("DEL", "k"), 0)
        self.assertEqual(self.node(0).replica.last_commit, before)

    def test_no_event_for_a_missing_key(self) -> None:
        """Nor if the delete writes a tombstone, because a member is away."""
        listener = self.connect(1)
        listener.ask("PSUBSCRIBE", PATTERN)
        self.simulation.injector.cut_off(2)
        self.lines[0].ask("DEL", "k")
        self.lines[0].ask("SET", "other", "v")
        self.cluster.advance(1)
        self.assertEqual(told(listener), ["other set"])

    def test_blocked_clients_keep_their_turn(self) -> None:
        """The request of the delete first serves those for whom a push had no time."""
        self.cluster.advance(1)
        workers = [self.connect(0) for _ in range(400)]
        for worker in workers:
            worker.send("BLPOP", "q", 0)
        self.cluster.advance(0.7)
        self.lines[0].send("RPUSH", "q", *range(len(workers)))
        deleters = self.lines[1], self.connect(0)
        for line in deleters:
            line.send("DEL", "k")
        self.cluster.advance(0.2)
        self.assertEqual([line.received() for line in deleters], [[0], [0]])
        for number, worker in enumerate(workers):
            self.assertEqual(worker.received(), [[b"q", b"%d" % number]])

    def test_a_silent_member_delays_one_delete(self) -> None:
        self.simulation.injector.cut_off(2)
        began = self.cluster.clock.seconds()
        self.assertEqual([self.lines[0].ask("DEL", n) for n in range(10)], [0] * 10)
        self.assertLess(self.cluster.clock.seconds() - began, 0.4)


class FinishedPutTests(BothPortsCase):
    """A PUT has finished at another replica than the primary."""

    def test_the_primary_has_it(self) -> None:
        """Its disk is slower than the wait for a second copy."""
        self.process(0).disk.delay_s = 0.08, 0.08
        for number, at in enumerate((1, 2, 3, 1, 2, 3)):
            self.ask(at, PUT, Write("k", b"%d" % number))
            self.assertEqual(self.lines[0].ask("GET", "k"), b"%d" % number)

    def test_a_condition_sees_it_after_a_lost_push(self) -> None:
        etag = str(header(self.ask(0, PUT, Write("k", b"1")), "ETag")).strip('"')
        self.cluster.advance(1)
        self.simulation.injector.cut_off(0)
        self.ask(1, PUT, Write("k", b"2"))
        self.cluster.network.heal()
        self.assertEqual(self.ask(0, PUT, Write("k", b"3", (etag,))).status, 412)

    def test_a_condition_waits_for_a_backlog(self) -> None:
        """The missing writes come in many parts, which takes half a second."""
        self.begin(delta_part_versions_max=1)
        etag = str(header(self.ask(0, PUT, Write("k", b"1")), "ETag")).strip('"')
        self.cluster.advance(1)
        self.simulation.injector.cut_off(0)
        self.fill(1, *map(str, range(20)), "k")
        self.cluster.network.heal()
        self.process(0).disk.delay_s = 0.02, 0.02
        self.assertEqual(self.ask(0, PUT, Write("k", b"3", (etag,))).status, 412)

    def test_a_condition_keeps_its_second_at_a_slow_disk(self) -> None:
        """The wait for the members and that for the disk must not add up."""
        etag = str(header(self.ask(0, PUT, Write("k", b"1")), "ETag")).strip('"')
        self.cluster.advance(1)
        self.process(0).disk.delay_s = 2.5, 2.5
        self.simulation.injector.cut(0, 1)
        began = self.cluster.clock.seconds()
        self.assertRaises(SlowDisk, self.ask, 0, PUT, Write("k", b"2", (etag,)))
        self.assertLess(self.cluster.clock.seconds() - began, 1)

    def test_a_stop_waits_for_a_condition_that_asks_the_members(self) -> None:
        self.simulation.injector.cut_off(1)
        self.cluster.advance(0.5)
        node, write = self.node(0), Write("k", b"1", NO_VALUE)
        answer = Answers(node).change(PUT, (write,), node.payloads.decode(""))
        self.cluster.advance(0.002)
        self.assertNoResult(answer)
        self.cluster.wait(node.stop(), limit_s=2)
        self.assertEqual(self.successResultOf(answer).status, 201)

    def test_a_silent_primary_delays_one_put(self) -> None:
        self.simulation.injector.cut_off(0)
        first, *others = [self.took_s(1, Write("k", b"1")) for _ in range(5)]
        self.assertLess(first, 0.3)
        self.assertLess(max(others), 0.06)

    def test_a_stalled_primary_delays_one_put(self) -> None:
        """No push fails, and none is confirmed."""
        self.process(0).disk.delay_s = 1.5, 1.5
        first, *others = [self.took_s(1, Write("k", b"1")) for _ in range(4)]
        self.assertLess(first, 0.3)
        self.assertLess(max(others), 0.1)

    def test_writes_wait_again_when_the_primary_is_back(self) -> None:
        self.simulation.injector.cut_off(0)
        self.fill(1, "k")
        self.cluster.network.heal()
        self.cluster.advance(4)
        self.fill(1, "k")
        self.cluster.advance(0.1)
        self.test_the_primary_has_it()


class DistantPutTests(SitesCase):
    """Nodes 1 and 2 are 140 ms from the primary."""

    def put(self, key: str) -> float:
        """Write a key at node 1; return how long that took."""
        began, node = self.cluster.clock.seconds(), self.node(1)
        write = Write(key, b'"new"')
        payload = node.payloads.decode("")
        self.cluster.wait(
            Answers(node).change(PUT, (write,), payload, RequestOptions())
        )
        return self.cluster.clock.seconds() - began

    def start_sites(self, **more: Any) -> None:
        self.spread("abb", 140, **more)
        self.lines[0].ask("GET", "k")

    def test_redis_clients_see_it(self) -> None:
        for more in {"named": False}, {"ordered_keys": ("k",)}:
            self.start_sites(**more)
            self.assertLess(self.put("k"), 0.5)
            self.assertEqual(self.lines[0].ask("GET", "k"), b"new")

    def test_a_local_key_does_not_wait(self) -> None:
        self.start_sites()
        self.assertLess(self.put("k"), LOCAL_S)

    def test_a_delete_of_a_local_key_wins(self) -> None:
        self.start_sites()
        self.lines[0].ask("DEL", "k")
        self.put("k")
        self.assertEqual(self.lines[0].ask("DEL", "k"), 0)
        self.cluster.advance(2)
        self.assertEqual([line.ask("GET", "k") for line in self.lines], [None] * 3)

    def test_no_wait_for_a_member_that_is_too_far(self) -> None:
        """Its answer would come too late, and the commit needs the time."""
        self.spread("aabb", 400, local_keys=())
        for node in self.nodes():
            process = self.cluster.process(node)
            assert process is not None
            process.disk.delay_s = 0.1, 0.1
        for at in 2, 3:
            node, write = self.node(at), Write(f"k{at}", b"1", NO_VALUE)
            answer = Answers(node).change(
                PUT, (write,), node.payloads.decode(""), RequestOptions()
            )
            self.assertEqual(self.cluster.wait(answer).status, 201)

    def test_a_backlog_that_outlasts_a_condition(self) -> None:
        """With no time left for a round trip, the primary stops asking."""
        self.spread("abb", 140, named=False, local_keys=(), delta_part_versions_max=1)
        self.simulation.injector.cut_off(0)
        for number in range(30):
            self.put(str(number))
        self.cluster.network.heal()
        node = self.node(0)
        self.cluster.advance(3, until=lambda: node.replication.pulls.receiving)
        asked_at, ask = list[float](), FinishedWrites.ask

        def ask_once(finished: FinishedWrites, request: KeyRequest) -> Deferred[None]:
            self.assertNotIn(now := self.cluster.clock.seconds(), asked_at)
            asked_at.append(now)
            return ask(finished, request)

        self.patch(FinishedWrites, "ask", ask_once)
        write, payload = Write("k", b"1", NO_VALUE), node.payloads.decode("")
        answer = Answers(node).change(PUT, (write,), payload, RequestOptions())
        self.assertEqual(self.cluster.wait(answer).status, 201)
        self.assertTrue(node.replication.pulls.receiving)
        self.assertGreater(len(asked_at), 1)

    def test_the_checker_judges_a_condition(self) -> None:
        sites = Sites("abb", 140, False)
        played: Simulation = play("condition_after_put node=n0", nodes=3, sites=sites)
        self.assertEqual(played.events["condition failed"], 1)
