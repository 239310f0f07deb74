"""A step that does not fit into a turn runs over many, and stays atomic (R52)."""

from __future__ import annotations

import gc
from functools import partial
from itertools import product

from twisted.logger import capturedLogs, formatEvent

from tests.support.memory_limits import patch_limits
from tests.support.resp.libraries import library
from tests.support.resp.long_steps import (
    KEYS,
    MANY,
    PAIRS,
    LongStepCase,
    outcome,
    send_together,
)
from tests.support.resp.sites_case import SitesCase
from tests.support.simulation.scenarios import FORGOTTEN_S
from twisted_kvs.commands import meter
from twisted_kvs.core.causality import leq, make_actor
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.replica.operations.long_batch import LongBatch
from twisted_kvs.core.versions import Version
from twisted_kvs.replication.pushes.causal_delivery import _count_ready
from twisted_kvs.requests.execution import long_steps
from twisted_kvs.requests.write import long_writes
from twisted_kvs.runtime import slices
from twisted_kvs.simulation.checks.errors import no_failures
from twisted_kvs.simulation.model.linearizability import LUA


class LockTests(LongStepCase):
    """Only writers of a long step's keys wait."""

    def test_ended_step_is_freed(self) -> None:
        def count() -> int:
            gc.collect()
            return sum(type(one) is long_steps.LongStep for one in gc.get_objects())

        before = count()
        self.patch(meter, "SHORT_US_MAX", 1000)
        self.start_long(f"MSET {PAIRS}", f"DEL {KEYS}")
        self.cluster.advance(3)
        self.assertEqual(outcome(self.long), ["OK", 40])
        self.assertLessEqual(count(), before)

    def test_others_go_on(self) -> None:
        """Reads show the old state, and other keys take writes, at every node."""
        self.start_long("SET k new", "SLEEP 8")
        for at, line in enumerate(self.lines):
            self.assertEqual(line.ask("GET", "k", limit_s=0.1), b"old")
            self.assertEqual(line.ask("INCR", "other", limit_s=0.1), at + 1)
            self.cluster.advance(1)
        self.assertIsNone(outcome(self.long))
        self.cluster.advance(5)
        self.assertEqual(outcome(self.long), ["OK", None])
        self.assert_everywhere("MGET k other", [b"new", b"4"])

    def test_writers_wait(self) -> None:
        """
        A writer waits if the step has read or written its key, or if the step's KEYS
        would find that key.
        """
        self.start_long("GET k", "HSET h f 1", "FIND job:*", "SLEEP 3")
        for line, command in zip(
            self.lines,
            ("APPEND k er", "HINCRBY h f 1", "SET job:1 x", "SET k2 x NX"),
            strict=True,
        ):
            line.send(*command.split())
        self.cluster.advance(1)
        self.assertEqual([line.received() for line in self.lines], [[], [], [], ["OK"]])
        self.cluster.advance(3)
        self.assertEqual(outcome(self.long), [b"old", 1, [], None])
        self.assertEqual([one.received() for one in self.lines[:3]], [[5], [2], ["OK"]])

    def test_keys_that_it_uses_later(self) -> None:
        """
        A long step sees what others have written to a key before it first uses that
        key.
        """
        self.start_long("GET k", "SLEEP 2", "INCR n")
        self.lines[1].ask("SET", "n", 5)
        self.cluster.advance(3)
        self.assertEqual(outcome(self.long), [b"old", None, 6])

    def test_longer_than_a_command_waits(self) -> None:
        """Neither the step nor a writer behind it is given up after the usual time."""
        self.begin(redis_wait_s=5)
        self.start_long("APPEND k 1", "SLEEP 12")
        self.assertEqual(self.lines[1].ask("APPEND", "k", 2, limit_s=13), 5)
        self.assertEqual(outcome(self.long), [4, None])

    def test_blocked_client(self) -> None:
        """A waiting worker gets the job of a long step, which is pushed once."""
        self.lines[1].send("BLPOP", "jobs", 0)
        self.start_long("RPUSH jobs 1", "SLEEP 2")
        self.cluster.advance(15)
        self.assertEqual(self.lines[1].received(), [[b"jobs", b"1"]])
        self.assert_everywhere("LLEN jobs", 0)

    def test_blocked_client_is_first(self) -> None:
        """No other pop overtakes a blocked client while the step waits for the disk."""
        self.lines[1].send("BLPOP", "q", 0)
        self.cluster.advance(0.2)
        self.start_long("RPUSH q 1", "SLEEP 1")
        self.simulation.injector.slow(0, 50)
        applied = self.node(0).replica.antichains.applied
        self.cluster.advance(3, until=lambda: bool(applied("q")))
        self.assertIsNone(self.lines[0].ask("LPOP", "q"))

    def test_delete_of_an_expired_key(self) -> None:
        """
        A DEL of an expired key waits, too: its tombstone would remove a key of the
        step's batch.
        """
        self.lines[0].ask("SET", "m0", "v", "PX", 1000)
        self.simulation.injector.slow(0, 50)
        self.start_long("SLEEP 0.25", f"MSET {MANY}")
        self.cluster.advance(0.7)
        deleted = self.lines[1].ask("DEL", "m0", limit_s=10)
        self.cluster.advance(8)
        self.assertEqual(outcome(self.long), [None, "OK"])
        self.assertEqual((deleted, self.lines[1].ask("EXISTS", "m0", "m1")), (1, 1))

    def test_restore_behind_a_locked_key(self) -> None:
        """The popped element of another key returns while the step runs."""
        self.lines[0].ask("RPUSH", "a", "1")
        self.lines[0].ask("RPUSH", "b", "2")
        stored = self.node(0).replica.antichains.applied

        def differs(key: str, before: object) -> bool:
            return stored(key) != before

        for key in "ba":
            line = self.connect(3)
            line.send("LPOP", key)
            self.cluster.advance(1, until=partial(differs, key, stored(key)))
            line.hang_up()
        send_together(self.lines[1], "LLEN a", "SLEEP 30")
        self.cluster.advance(15)
        during = self.lines[0].ask("LLEN", "b")
        self.cluster.advance(25)
        self.assertEqual((during, self.lines[0].ask("LLEN", "b")), (1, 1))

    def test_watch(self) -> None:
        """A watched key that changes before the step has begun aborts it."""
        self.long.ask("WATCH", "k")
        self.lines[0].ask("SET", "k", "changed")
        self.start_long("SET mine 1", "SLEEP 1")
        self.cluster.advance(2)
        self.assert_everywhere("EXISTS mine", 0)


class SnapshotTests(LongStepCase):
    """Writes that wait for no lock."""

    def test_read(self) -> None:
        """A long read shows one moment, and holds up no writer."""
        self.patch(meter, "SHORT_US_MAX", 500)
        self.patch(slices, "SLICE_S", 0)
        self.patch(slices, "REST_S", 0.05)
        self.patch(slices, "LOOK_US", 500)
        self.lines[0].ask("MSET", *PAIRS.split(), limit_s=5)
        self.long.send("MGET", *KEYS.split())
        self.cluster.advance(0.15)
        self.assertEqual(self.lines[0].ask("DEL", "k0", "k39", limit_s=0.05), 2)
        self.assertEqual(self.long.answer(limit_s=5), [b"new"] * 40)

    def test_plain_http_write(self) -> None:
        """
        A plain HTTP write does not wait.  The step keeps its snapshot, and is
        concurrent with the write.
        """
        self.start_long("GET k", "SLEEP 2", "GET k", "GET later", "SET copy 1")
        client = self.client()
        client.put(self.names[0], "k", "http")
        client.put(self.names[0], "later", "http")
        self.cluster.advance(3)
        self.assertEqual(outcome(self.long), [b"old", None, b"old", None, "OK"])
        self.assert_everywhere("MGET k copy", [b"http", b"1"])

    def test_key_changes_twice(self) -> None:
        """The step sees neither of the two writes."""
        self.start_long("GET k", "SLEEP 2", "GET k", "SET copy 1")
        client = self.client()
        for value in "first", "second":
            client.put(self.names[0], "k", value)
        self.cluster.advance(3)
        self.assertEqual(outcome(self.long), [b"old", None, b"old", "OK"])

    def test_behind_and_overtaken(self) -> None:
        """A step that is behind begins again rather than miss another step's write."""
        self.start_long("GET k", "SLEEP 2", "INCR n")
        self.client().put(self.names[0], "k", "http")
        self.lines[1].ask("SET", "n", 5)
        self.cluster.advance(6)
        self.assertEqual(outcome(self.long), [b"http", None, 6])

    def test_concurrent_increments(self) -> None:
        """Both count, though one comes from a replica that has been cut off."""
        self.simulation.injector.partition(0b0100)
        self.lines[2].ask("INCRBY", "n", 10, limit_s=5)
        self.start_long("INCR n", "SLEEP 8")
        self.simulation.injector.heal()
        self.cluster.advance(20)
        self.assert_everywhere("GET n", b"11")

    def test_compaction_waits(self) -> None:
        """A delete is not forgotten before a concurrent renewal has met it."""
        self.start_long("EXPIRE k 1000", f"SLEEP {FORGOTTEN_S}")
        client = self.client()
        client.get(self.names[1], "k")
        client.delete(self.names[1], "k")
        self.cluster.advance(FORGOTTEN_S + 1)
        self.assertEqual(outcome(self.long), [1, None])
        self.assert_everywhere("GET k", None)
        self.cluster.advance(FORGOTTEN_S)
        self.assertEqual(self.cluster.versions(self.names[0]), {})

    def test_key_changes_during_another_stage(self) -> None:
        """Two reads of a key in one transaction agree."""
        self.start_long("SLEEP 1.5", "GET k", "SLEEP 8", "GET k")
        self.simulation.injector.slow(0, 50)
        send_together(self.lines[1], "SLEEP 0.25", f"MSET {MANY}")
        self.cluster.advance(0.5)
        self.client().put(self.names[0], "k", "http")
        self.cluster.advance(15)
        self.assertEqual(outcome(self.long), [None, b"old", None, b"old"])

    def test_too_much_changes(self) -> None:
        """A view that would keep too many former values is taken anew."""
        patch_limits(self, former_bytes=1)
        self.start_long("GET k", "SLEEP 2")
        self.client().put(self.names[0], "k", "http")
        self.cluster.advance(4)
        self.assertEqual(outcome(self.long), [b"http", None])


class LaneTests(LongStepCase):
    """Several long steps."""

    def test_small_beside_large(self) -> None:
        """A step need not wait for a larger one with other keys."""
        self.start_long("SET k new", "SLEEP 20")
        send_together(self.lines[1], f"MSET {PAIRS}", "SLEEP 0.25")
        self.cluster.advance(2)
        self.assertEqual(outcome(self.lines[1]), ["OK", None])

    def test_small_behind_two_large(self) -> None:
        """The younger of two large steps makes room, and runs later."""
        self.patch(long_steps, "LARGE_AFTER_S", -1)
        self.start_long("INCR a", "SLEEP 10")
        send_together(self.lines[1], "INCR b", "SLEEP 11")
        self.cluster.advance(0.5)
        send_together(self.lines[2], "INCR c", "SLEEP 0.25")
        with capturedLogs() as events:
            self.cluster.advance(2)
        self.assertEqual(outcome(self.lines[2]), [1, None])
        self.assertIn("a long INCR has worked", "".join(map(formatEvent, events)))
        self.cluster.advance(20)
        self.assert_everywhere("MGET a b c", [b"1"] * 3)

    def test_two_stages_at_once(self) -> None:
        """Every replica gets all writes of both, whichever step ends first."""
        self.start(2, 2)
        self.cluster.advance(2)
        sizes = {"a": 2600, "b": 1200}
        keys = {self.connect(0): [f"{a}{n}" for n in range(sizes[a])] for a in sizes}
        for line, own in keys.items():
            line.send("MSET", *[word for key in own for word in (key, "new")])
        self.assertEqual([line.answer(limit_s=20) for line in keys], ["OK"] * 2)
        self.cluster.advance(10, until=self.cluster.converged)
        for node, own in product(self.nodes(), keys.values()):
            self.assertTrue(all(map(node.replica.antichains.durable, own)))

    def test_end_while_the_disk_stalls(self) -> None:
        """The failed answer of a step that still has its lane is no unhandled error."""
        with no_failures():
            self.simulation.injector.stall(0, 20_000)
            self.lines[0].send("SET", "other", 1)
            send_together(self.connect(0), "SLEEP 0.25", "DEL missing")
            self.cluster.advance(1)
            self.assertTrue(self.node(0).requests.local.long_steps.running)
            self.simulation.injector.kill(0)

    def test_long_writer_waits(self) -> None:
        """The locks of a long step hold for another one, too."""
        self.start_long("GET k", "SLEEP 3")
        send_together(self.lines[1], "SLEEP 0.25", "SET k new")
        self.cluster.advance(2)
        self.assertIsNone(outcome(self.lines[1]))
        self.cluster.advance(2)
        self.assertEqual(outcome(self.lines[1]), [None, "OK"])

    def test_overtaken_by_a_long_step(self) -> None:
        """A step that is behind begins again rather than miss the other's write."""
        self.start_long("GET k", "SLEEP 4", "INCR n")
        self.client().put(self.names[0], "k", "http")
        send_together(self.lines[1], "SLEEP 0.25", "SET n 5")
        self.cluster.advance(10)
        self.assertEqual(outcome(self.long), [b"http", None, 6])

    def test_no_deadlock(self) -> None:
        """Two steps that need each other's keys run one after the other."""
        self.start_long("APPEND a 1", "SLEEP 2", "APPEND b 1")
        # An equal script would wait for the first one before it locks any key.
        send_together(self.lines[1], "APPEND b 2", "SLEEP 3", "APPEND a 2")
        self.cluster.advance(8)
        self.assert_everywhere("MGET a b", [b"12", b"12"])


class EndTests(LongStepCase):
    """A step that does not come to its end writes nothing, and frees its keys."""

    def assert_ended(self, text: str) -> None:
        self.assert_refused(outcome(self.long), text)
        self.assertEqual(self.lines[1].ask("APPEND", "k", "er"), 5)

    def test_deadline(self) -> None:
        """The error names the limit."""
        self.begin(long_step_s=4)
        self.start_long("SET k new", "SLEEP 100")
        self.cluster.advance(5)
        self.assert_ended("the limit for a command or script is 4 s")

    def test_memory(self) -> None:
        """The error names the limit."""
        patch_limits(self, step_bytes=5000)
        self.start_long("SET k new", "SLEEP 0.25", f"MSET {PAIRS}")
        self.assert_ended("more than 5000 bytes of memory")

    def test_cap(self) -> None:
        """As in Redis, a step that begins below the cap runs, and then none."""
        self.begin(data_bytes_max=100_000)
        self.start_long("SLEEP 0.25", f"MSET {PAIRS.replace('new', 'x' * 5000)}")
        self.assertEqual(outcome(self.long), [None, "OK"])
        self.start_long("SLEEP 0.25", "SET k longer")
        self.assertIn("OOM", str(self.long.received()))
        self.start_long("SLEEP 0.25", f"DEL {KEYS}")
        self.assertEqual(outcome(self.long), [None, 40])
        self.assertEqual(self.lines[1].ask("APPEND", "k", "er"), 5)

    def test_kill_in_the_last_call(self) -> None:
        """The script's only command waits for another step when it is killed."""
        self.start_long("SLEEP 1", "CHANGE k")
        send_together(self.lines[1], "GET k", "SLEEP 3")
        self.cluster.advance(1.5)
        self.assertEqual(self.lines[2].ask("SCRIPT", "KILL"), "OK")
        self.cluster.advance(5)
        self.assert_everywhere("GET k", b"old")

    def test_script_kill(self) -> None:
        """SCRIPT KILL works at any node, even after the script has written."""
        self.assert_refused(self.lines[1].ask("SCRIPT", "KILL"), "NOTBUSY")
        self.patch(slices, "REST_S", 0.1)
        self.patch(slices, "SLICE_S", 0)
        self.long.send("EVAL", "redis.call('set', 'k', 'new') while true do end", 0)
        self.cluster.advance(1)
        self.assertEqual(self.lines[1].ask("SCRIPT", "KILL"), "OK")
        self.cluster.advance(1)
        self.assert_ended("SCRIPT KILL")

    def test_function_kill(self) -> None:
        """FUNCTION KILL ends a function, which FUNCTION STATS names until then."""
        ask, body = self.lines[1].ask, "redis.call('set', 'k', 'new') while 1 do end"
        ask("FUNCTION", "LOAD", library("f", body))
        self.patch(slices, "REST_S", 0.1)
        self.patch(slices, "SLICE_S", 0)
        self.long.send("FCALL", "f", 1, "k")
        self.cluster.advance(1)
        self.assertIn("[b'fcall', b'f', b'1', b'k']", str(ask("FUNCTION", "STATS")))
        self.assert_refused(ask("SCRIPT", "KILL"), "NOTBUSY")
        self.assertEqual(ask("FUNCTION", "KILL"), "OK")
        self.cluster.advance(1)
        self.assert_ended("killed by user")


class FaultTests(LongStepCase):
    """Every replica has all of a step's writes, or none."""

    def counts(self) -> set[int]:
        """Return how many of the forty keys each running replica shows."""
        return {
            sum(node.replica.has_value(key) for key in KEYS.split())
            for node in self.nodes()
            if node.runtime.me != self.names[3]
        }

    def watch(self, seconds: float) -> None:
        def look() -> bool:
            self.assertLessEqual(self.counts(), {0, 40})
            return False

        self.cluster.advance(seconds, until=look)

    def start_staging(self) -> None:
        """Go on until the primary has stored some of the step's writes."""
        self.simulation.injector.slow(0, 50)
        send_together(self.long, "SLEEP 0.25", f"MSET {PAIRS}", "INCR n")
        stored, store = list[int](), LongBatch.store

        def note(batch: LongBatch) -> int:
            stored.append(store(batch))
            return stored[-1]

        self.patch(LongBatch, "store", note)
        self.cluster.advance(2, until=lambda: len(stored) == 3)
        self.assertEqual(self.counts(), {0})

    def test_reply_waits_for_a_copy(self) -> None:
        """An acknowledged stage survives the loss of the primary."""
        send_together(self.long, "SLEEP 0.25", f"MSET {PAIRS}")
        self.cluster.advance(2, until=lambda: outcome(self.long) is not None)
        self.simulation.injector.kill(0, keep_disk=False)
        self.assertIn(40, self.counts())

    def test_primary_dies(self) -> None:
        """The step has not run, and the client is not told that it has."""
        self.start_staging()
        self.simulation.injector.kill(0)
        self.watch(8)
        self.simulation.injector.start(0)
        self.watch(8)
        reply, self.lines[0] = outcome(self.long), self.connect(0)
        self.assert_everywhere("GET n", b"1" if isinstance(reply, list) else None)
        self.assertEqual(self.counts(), {40 if isinstance(reply, list) else 0})

    def test_primary_is_cut_off(self) -> None:
        """The step counts once, whichever side has run it."""
        self.start_long("INCR n", "SLEEP 4")
        self.simulation.injector.partition(0b0001)
        self.cluster.advance(15)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assert_refused(outcome(self.long), "UNKNOWN")
        self.assert_everywhere("GET n", b"1")

    def test_full_disk(self) -> None:
        """Another replica runs the step, or none does."""
        self.start_staging()
        self.simulation.injector.full(0, True)
        self.watch(10)
        self.simulation.injector.full(0, False)
        self.watch(15)
        has_run = isinstance(outcome(self.long), list)
        self.assertEqual(self.counts(), {40 if has_run else 0})
        self.assert_everywhere("GET n", b"1" if has_run else None)

    def test_read_at_demoted_replica(self) -> None:
        """A node that has dropped its data does not answer nil."""
        self.lines[0].ask("SET", "k", "v")
        line = self.lines[3]
        line.send("MULTI")
        line.send("EVAL_RO", LUA["slow"], 0, 45)
        line.send("GET", "k")
        line.send("EXEC")
        self.cluster.advance(0.5)
        self.change_view(1, "remove", self.names[0])
        self.cluster.advance(2)
        self.change_view(1, "add", self.names[0])
        self.cluster.advance(100)
        self.assertEqual(outcome(line), [None, b"v"])

    def test_orderly_stop(self) -> None:
        """The next primary runs the step."""
        self.start_long("INCR n", "SLEEP 4")
        self.simulation.injector.stop(0, drains=True)
        self.cluster.advance(10)
        self.assertEqual(outcome(self.long), [1, None])


class SiteTests(SitesCase):
    """Two sites with two replicas each."""

    def test_stays_at_its_site(self) -> None:
        """A long step runs at its own site unless it uses an ordered key."""
        self.spread("aabb", k=4, ordered_keys=("lock:*",))
        send_together(self.lines[3], "INCR n", "SLEEP 2")
        self.cluster.advance(1)
        self.assertEqual(self.lines[0].ask("INCR", "n", limit_s=0.1), 1)
        self.cluster.advance(3)
        self.assertEqual(outcome(self.lines[3]), [1, None])
        send_together(self.lines[3], "INCR lock:n", "SLEEP 2")
        self.cluster.advance(1.5)
        self.assertEqual(self.lines[0].ask("INCR", "lock:n", limit_s=3), 2)
        self.assertEqual(self.lines[0].ask("GET", "n"), b"2")

    def test_write_during_another_stage(self) -> None:
        """A write of the other site counts, though the view could not move on."""
        self.patch(long_writes, "APPLIED_MAX", 10)
        self.spread("aabb", k=4, fold_versions=4)
        send_together(self.lines[0], "SLEEP 1.75", "INCR n", "SLEEP 8")
        self.cluster.advance(0.5)
        self.simulation.injector.slow(0, 50)
        send_together(self.lines[1], "SLEEP 0.25", f"MSET {MANY}")
        self.cluster.advance(0.5)
        self.assertEqual(self.lines[2].ask("INCRBY", "n", 10), 10)
        self.cluster.advance(20)
        self.assertEqual(self.lines[2].ask("GET", "n"), b"11")

    def test_stage_is_announced(self) -> None:
        """A worker at the other site does not wait for the next round of gossip."""
        self.patch(long_writes, "APPLIED_MAX", 10)
        self.spread("aabb", 20, k=4)
        for _ in range(5):
            self.lines[0].send("BLPOP", "q", 0)
            send_together(self.lines[2], "RPUSH q job", f"MSET {PAIRS}", "SLEEP 0.25")
            self.cluster.advance(3, until=lambda: bool(outcome(self.lines[2])))
            self.cluster.advance(0.1)
            self.assertEqual(self.lines[0].received(), [[b"q", b"job"]])
            self.cluster.advance(1)

    def test_pop_after_losing_the_cluster(self) -> None:
        """The step outlives its node's time as the primary of the cluster."""
        self.spread("aabb", k=4)
        self.simulation.injector.partition(0b0011)
        self.cluster.advance(15)
        self.assertTrue(self.node(2).primary_order.is_primary)
        send_together(self.lines[2], "SLEEP 20", "LPOP q", "SLEEP 5")
        self.cluster.advance(0.5)
        self.simulation.injector.heal()
        self.cluster.advance(15)
        self.assertFalse(self.node(2).primary_order.is_primary)
        self.lines[0].ask("RPUSH", "q", "job")
        self.cluster.advance(6)
        popped = self.lines[0].ask("LPOP", "q", limit_s=40)
        self.cluster.advance(40)
        self.assertEqual(
            outcome(self.lines[2]), [None, None if popped else b"job", None]
        )

    def test_read_names_no_missing_write(self) -> None:
        """
        If a long read named a missing write, the node's next commands would wait for
        the other site.
        """
        self.spread("ab", k=2)
        self.lines[0].ask("SET", "k", "v")
        replica = self.node(0).replica
        self.lines[1].ask("SET", "far", 1)
        missing = self.node(1).replica.durable.vv
        replica.hear_clock(missing)
        self.cluster.wait(self.node(0).committer.drained())
        self.patch(meter, "SHORT_US_MAX", 1)
        self.assertEqual(self.lines[0].ask("MGET", "k", "none"), [b"v", None])
        self.assertTrue(
            leq(self.port_of(0).shared.session.past.payload.vector, replica.durable.vv)
        )

    def test_push_waits_for_a_stage(self) -> None:
        """A later write of the stage's actor in the same push does not stand for it."""
        short, spare = (make_actor(parse_name("10.0.0.1:80"), n) for n in (1, 2))
        push = [
            Version(short, 1, "a", b"v", 1, {spare: 40}),
            Version(spare, 41, "b", b"v", 2, {short: 1}),
        ]
        self.assertEqual(_count_ready(push, {}), 0)
        self.assertEqual(_count_ready(push, {spare: 40}), 2)
