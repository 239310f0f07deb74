"""Job libraries need no setting, whatever their prefix (R48, R53)."""

from __future__ import annotations

from typing import cast

from tests.support.resp.sites_case import LOCAL_S, SitesCase
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

INCREMENT = "return redis.call('INCR', KEYS[1])"
WAIT_S = 15


def add_job(line: SimulatedRedisClient, queue: str) -> int:
    """Take an id with the keys that BullMQ names for a delayed job."""
    keys = [f"{queue}:{one}" for one in ("id", "marker", "meta", "delayed", "events")]
    return cast(int, line.ask("EVAL", INCREMENT, len(keys), *keys, limit_s=WAIT_S))


def schedule(line: SimulatedRedisClient, docket: str) -> object:
    """Raise the generation of a task, with keys that Docket names."""
    keys = f"{docket}:runs:task", f"{docket}:stream", f"{docket}:queue"
    return line.ask("EVAL", INCREMENT, len(keys), *keys, limit_s=WAIT_S)


class JobCase(SitesCase):
    """Three nodes, the last of which can be cut off."""

    def begin(self, **settings: tuple[str, ...]) -> None:
        self.start(3, 3, **settings)
        self.cluster.advance(3)
        self.lines = [self.connect(at) for at in range(3)]

    def cut(self) -> None:
        self.cluster.network.partition(self.names[:2], self.names[2:])
        self.cluster.advance(5)


class BullTests(JobCase):
    """Two jobs never get the same id."""

    def test_both_sides_of_a_partition(self) -> None:
        self.begin()
        self.cut()
        for queue in "bull:mail", "immich_bull:thumbs", "{app}:jobs:mail":
            ids = [add_job(line, queue) for line in self.lines * 2]
            self.assertEqual(len(set(ids)), 6, queue)
        self.assertEqual(len({one.ask("INCR", "bull:a:id") for one in self.lines}), 3)

    def test_other_counters_have_no_gaps(self) -> None:
        """They lack the signature, are exempt, or only share a queue's prefix."""
        self.begin(exempt_keys=("bull:calves:*", "farm:*"))
        line = self.lines[1]
        add_job(line, "app:mail")
        found = [
            line.ask("EVAL", INCREMENT, 2, "map:7:id", "map:7:marker"),
            line.ask("INCR", "app:invoice:id"),
            add_job(line, "bull:calves"),
            add_job(line, "farm:calves"),
        ]
        self.assertEqual(found, [1] * 4)

    def test_a_single_node_counts_like_redis(self) -> None:
        self.start(1, k=1)
        self.cluster.advance(2)
        self.assertEqual([add_job(self.connect(), "bull:a") for _ in "ab"], [1, 2])

    def test_local_keys_leave_the_libraries_out(self) -> None:
        """Their commands run at the cluster's primary, unless they are exempt."""
        self.spread("ab", 80, k=2, exempt_keys=("rq:mine",))
        far = self.lines[1]
        add_job(far, "own:mail")
        for key in "rq:queues", "schedule", "b:celery-taskset-meta-1.j":
            far.ask("SET", key, "v")
        far.ask("SET", "rq:mine", "v", limit_s=LOCAL_S)
        for key in "own:mail:id", "rq:queues", "schedule", "b:celery-taskset-meta-1.j":
            [version] = self.node(0).replica.antichains.durable(key)
            self.assertEqual(version.origin, self.names[0], key)


class DocketTests(JobCase):
    """Only the side with most members runs its tasks."""

    def test_first_used_in_a_partition(self) -> None:
        self.begin()
        self.cut()
        for name in "docket", "billing":
            self.assert_refused(schedule(self.lines[2], name), "TRYAGAIN")
            self.assertEqual(schedule(self.lines[1], name), 1)
        refusal = self.lines[2].ask("INCR", "prefect-server:n", limit_s=WAIT_S)
        self.assert_refused(refusal, "TRYAGAIN")

    def test_all_members_learn_the_prefix(self) -> None:
        """Single commands wait too, also at a node that has restarted since."""
        self.begin()
        schedule(self.lines[1], "billing")
        self.cluster.kill(self.names[2])
        self.cluster.start(self.names[2:], view=self.names)
        self.cluster.advance(5)
        self.cut()
        line = self.connect(2)
        refusal = line.ask("ZADD", "billing:queue", 1, "task", limit_s=WAIT_S)
        self.assert_refused(refusal, "TRYAGAIN")
        self.assertEqual(line.ask("INCR", "other:n"), 1)
        table = status_table(self.node(2).reports.status())
        self.assertIn("majority keys for Docket: 0/billing:*", table)
        self.assertIn("MAJORITY KEYS WAIT", table)

    def test_a_vote_names_the_first_write(self) -> None:
        """The primary has other majority keys, and has not heard of the prefix."""
        self.begin(majority_keys=("lock",))
        # The first command of a connection exchanges headers.
        self.lines[1].ask("SET", "lock", "mine")
        self.cluster.advance(1)
        schedule(self.lines[1], "billing")
        [version] = self.node(0).replica.antichains.durable("billing:runs:task")
        marks = [node.replica.watermark.vv for node in self.nodes()]
        votes = [mark.get(version.actor, 0) >= version.counter for mark in marks]
        self.assertGreaterEqual(sum(votes), 2)

    def test_common_names_are_no_signature(self) -> None:
        """Another program may have workers, runs or a stream under one prefix."""
        self.begin()
        for marker in "ci:workers", "ci:stream":
            self.lines[1].ask("EVAL", "return 1", 2, marker, "ci:runs:42")
        self.cluster.advance(1)
        self.cut()
        self.assertEqual(self.lines[2].ask("INCR", "ci:n", limit_s=WAIT_S), 1)

    def test_other_programs_go_on(self) -> None:
        """Exempt keys need no majority, and the status warns of nothing."""
        self.begin(exempt_keys=("docket:*", "court:*"))
        self.cut()
        for name in "docket", "court":
            self.assertEqual(schedule(self.lines[2], name), 1)
        self.assertNotIn("MAJORITY", status_table(self.node(2).reports.status()))
