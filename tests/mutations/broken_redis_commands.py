"""Ways to break the rules of Redis commands, long steps and pages."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R30",
        "reads stay at their node",
        "reads_locally = self.readonly and needs is READS",
        "reads_locally = needs is READS",
        History("race apart=False; race draw=1 apart=False; race draw=2 apart=True"),
    ),
    Mutation(
        "R30",
        "blind writes stay at their node",
        "reads_locally = self.readonly and needs is READS",
        "reads_locally = needs not in (READS, DECISION)",
        History("race apart=False; race draw=1 apart=False; race draw=2 apart=True"),
    ),
    Mutation(
        "R31",
        "a renewal gets a new timestamp",
        "version_ts=renewed.get(key, ts) if renewed else ts",
        "version_ts=ts",
        History("put node=n0; advance milliseconds=200; renew"),
    ),
    Mutation(
        "R31",
        "the shortest renewal wins",
        "return version.expires or COUNTER_MAX + 1, rank(version)",
        "return -(version.expires or COUNTER_MAX + 1), rank(version)",
        History(
            "put node=n0; advance milliseconds=700; partition members=n0; "
            "advance milliseconds=4000; renew; heal"
        ),
    ),
    Mutation(
        "R31",
        "the past of a renewal exceeds VV",
        "if is_derived and not leq(past, self.applied_vv):",
        "if is_derived and not self.applied_vv:",
        History("renew_deleted_value node=n0"),
    ),
    Mutation(
        "R32",
        "a string that has lost has a say in the TTL",
        "any(s.history.strict_ttl for s in states)",
        "False",
        History("race_ttls node=n0 draw=2"),
    ),
    Mutation(
        "R33",
        "an increment without an answer is sent to a second replica",
        "once=routing.needs is MERGES,",
        "once=False,",
        "tests.cluster.protocol.test_retries.SilentReplicaTests."
        "test_increment_over_a_one_way_link",
    ),
    Mutation(
        "R34",
        "removals are forgotten before they are stable",
        "if not covers(known.stable, sweep.dot):",
        "if not known:",
        History("count_during_delete node=n0"),
    ),
    Mutation(
        "R34",
        "folding does not raise the horizon",
        "history.horizon = max(history.horizon, *stamps)",
        "assert stamps",
        History("fold_in_partition node=n0"),
    ),
    Mutation(
        "R35",
        "all databases have the same keys",
        "chr(database or DATABASES)",
        "chr(DATABASES)",
        "tests.slow.resp.test_databases.DatabaseTests.test_they_are_apart",
    ),
    Mutation(
        "R36",
        "a push carries no events",
        "events=replica.event_records.of(batch),",
        "events=[],",
        History("listen"),
    ),
    Mutation(
        "R36",
        "a write has the events of its commands, and those of its key",
        "if is_derived:\n                after",
        "if True:\n                after",
        History("listen"),
    ),
    Mutation(
        "R38",
        "a primary stops while its successor pauses deltas",
        "DELTA_PAUSE_S if hindrance is Hindrance.DISK_FULL else 0.0",
        "0.0",
        History("stop_at_full_disks draw=1 milliseconds=0 drains=False together=False"),
    ),
    Mutation(
        "R38",
        "a stall is logged as a full disk",
        "return Hindrance.DISK_STALLED",
        "return Hindrance.DISK_FULL",
        History(
            "stop_at_stalled_disks draw=1 milliseconds=30000 drains=False "
            "together=False"
        ),
    ),
    Mutation(
        "R38",
        "a stopping primary goes on deciding",
        "return self._is_primary\n",
        "return self._is_primary or (self._resigned and self.last_decision > 0)\n",
        History("restart_primary drains=True; restart_primary draw=1 drains=True"),
    ),
    Mutation(
        "R47",
        "the parts of a split page have seen nothing",
        "History(seen=dict(old.seen), horizon=old.horizon)",
        "History(horizon=old.horizon)",
        "tests.slow.resp.test_crdts.ConflictTests.test_each_row_in_pages",
    ),
    Mutation(
        "R51",
        "a read is taken to have seen every later page",
        "leq(changes.seen, read)",
        "leq(read, changes.seen)",
        "tests.slow.resp.test_tracking.ClusterTests.test_a_change_before_the_reply",
    ),
    Mutation(
        "R52",
        "a node reports what its long step has not seen",
        "return reduce(meet, vectors, self.durable.vv) if vectors else None",
        "return None",
        History("advance milliseconds=2000; delete_during_long_step node=n0"),
    ),
    Mutation(
        "R54",
        "a former primary answers a direct read",
        "self.primary_order.of(read.site).is_primary\n            and ",
        "",
        "tests.slow.resp.test_direct_reads.DeclineTests.test_no_longer_the_primary",
    ),
    Mutation(
        "R57",
        "WATCH misses that a key was created and deleted",
        "[dot for dot in self._writes_of(key) if etag([dot]) not in writes]",
        "[]",
        "tests.slow.resp.test_order.HealthyTests.test_watch_of_an_absent_key",
    ),
    Mutation(
        "R58",
        "a busy primary is taken for a silent one",
        "awaited.silent_ticks = 0",
        "pass",
        "tests.slow.resp.test_failover.SlownessTests."
        "test_a_plain_write_waits_for_a_slow_disk",
    ),
    Mutation(
        "R59",
        "a step does not see the earlier ones of its request",
        "edits,\n            step.token,",
        "{}, step.token,",
        History(
            "race apart=False; race draw=1 apart=False; change_crdts_at_all draw=2"
        ),
    ),
    Mutation(
        "R60",
        "a turn has time for any amount of work",
        "self._now() - self._began_at <= TURN_BUDGET_S",
        "True",
        "tests.unit.runtime.test_turn_budget.TurnBudgetTests."
        "test_work_waits_for_the_next_turn",
    ),
    Mutation(
        "R61",
        "the clock decides between consecutive loads",
        "max(x, keyspace.wall_us)",
        "keyspace.wall_us",
        "tests.slow.resp.test_functions.ClusterTests.test_clock_behind",
    ),
    Mutation(
        "R63",
        "the shortest TTL of a field holds",
        "return max(times, default=NEVER)",
        "return min(times, default=NEVER)",
        "tests.slow.protocol.test_field_ttls.WholeTests.test_the_longest_holds",
    ),
)
