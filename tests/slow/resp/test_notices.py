"""Work that cannot pause runs after a notice to the peers, and has a limit (R58)."""

from __future__ import annotations

from typing import Any

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.commands import meter, steps
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.node_state.step_context import Edit
from twisted_kvs.core.messages.requests import Step

POP = "BLMPOP", 0, 1, "jobs", "LEFT", "COUNT", 200


class NoticeTests(RedisCase):
    """Three replicas and a proxy; a large pop blocks the primary for 1.5 s."""

    def setUp(self) -> None:
        self.start(4)
        self.cluster.advance(2)
        self.lines = [self.connect(at) for at in range(4)]
        for line in self.lines:
            line.ask("RPUSH", "jobs", *["x"] * 50)
        for name in "SHORT_US_MAX", "NOTICE_US":
            self.patch(meter, name, 500)
        finish = Keyspace.finish

        def slowly(keyspace: Keyspace) -> dict[str, Edit]:
            if keyspace.meter.us > meter.NOTICE_US:
                self.cluster.work(self.cluster.processes[0], 1.5)
            return finish(keyspace)

        self.patch(Keyspace, "finish", slowly)

    def test_peers_wait(self) -> None:
        """Clients of other nodes stay in the one order."""
        worker, *readers = self.lines[1:]
        worker.send(*POP)
        self.cluster.advance(0.2)
        for reader in readers:
            reader.send("LLEN", "jobs")
        self.cluster.advance(1)
        self.assertEqual([line.received() for line in self.lines], [[]] * 4)
        self.cluster.advance(1)
        self.assertEqual(worker.received(), [[b"jobs", [b"x"] * 200]])
        self.assertEqual([reader.received() for reader in readers], [[0]] * 2)

    def test_slow_start(self) -> None:
        """One notice suffices for a step that takes long until it needs one."""
        primary, run = self.cluster.processes[0], steps._run

        def slowly(step: Step, keyspace: Keyspace, *others: Any) -> object:
            if step.wait:
                self.cluster.work(primary, 0.6)
            return run(step, keyspace, *others)

        self.patch(steps, "_run", slowly)
        self.lines[0].send(*POP)
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].received(), [[b"jobs", [b"x"] * 200]])
        self.assertAlmostEqual(primary.clock.worked_s, 2 * 0.6 + 1.5, 1)

    def test_partition_after_the_notice(self) -> None:
        """Clients go on without a primary that stays silent."""
        self.lines[0].send(*POP)
        self.cluster.advance(0.2)
        self.simulation.injector.partition(0b0001)
        self.assertEqual(self.lines[3].ask("SET", "k", 1, limit_s=7), "OK")

    def test_peer_does_not_answer(self) -> None:
        """The work runs although a peer misses the notice."""
        self.simulation.injector.partition(0b0100)
        self.assertEqual(self.lines[0].ask(*POP, limit_s=4), [b"jobs", [b"x"] * 200])

    def test_limit(self) -> None:
        """Beyond it nothing is popped."""
        self.patch(meter, "STEP_US_MAX", 501)
        self.assert_refused(self.lines[0].ask(*POP), "too many items or elements")
        self.assertEqual(self.lines[0].ask("LLEN", "jobs"), 200)
