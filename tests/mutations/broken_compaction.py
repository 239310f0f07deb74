"""Ways to break the rules of compaction and eviction."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R9",
        "an HTTP delete of a missing key writes nothing",
        "len(self._members.view.entries) > 1 or ",
        "",
        History("delete_across_cut node=n1 way='HTTP' wait_ms=0"),
    ),
    Mutation(
        "R9",
        "a primary takes a sign of life for a lease",
        "if replica_set.last_lease(name).before(leased)",
        "if name not in self._members.alive()",
        History("delete_across_cut node=n0 way='DEL' wait_ms=0"),
    ),
    Mutation(
        "R10",
        "a node notes no origin",
        "writes.append(((name, value, EMPTIED), origin.ts, ()))",
        "pass",
        History("change_in_old_backup node=n0", k=4),
    ),
    Mutation(
        "R11",
        "siblings that have emptied each other forget their pasts",
        "has_crdt(siblings) and _is_emptied(winner(siblings, load))",
        "False",
        History("empty_with_dead_member node=n0 other=n0"),
    ),
    Mutation(
        "R12",
        "a proxy that stores writes reports its clock",
        "if not state.holds_all and not vectors.vv:",
        "if not state.holds_all:",
        History("count_at_isolated_proxy node=n0"),
    ),
    Mutation(
        "R12",
        "a node reports writes before their commit",
        "    vv=durable.vv,",
        "    vv=dict(replica.applied.vv),",
        History(
            "slow node=n1 delay_ms=900; put node=n0; advance milliseconds=700; "
            "put node=n0; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R12",
        "the last writes of removed members are ignored",
        "if members.leaving(reported_at):",
        "if False:",
        History("remove_during_write node=n0"),
    ),
    Mutation(
        "R12",
        "any VV that a peer sends counts as its report (H17)",
        "if self.keeps(vectors.vv) and self.keeps(vectors.dropped):",
        "if vectors:",
        History("send_only_vectors node=n0"),
    ),
    Mutation(
        "R20",
        "payloads leave out retired actors without a marker",
        "packed[Actor(MARKER + generation)] = 1",
        "assert generation",
        "tests.unit.core.gc.test_retired_actors.RetiredTests.test_an_unknown_marker_stays",
    ),
    Mutation(
        "R27",
        "a node goes by its own clock",
        "self._runtime.wall_clock.heard(peer, header.wall_us, asked_at)",
        "pass",
        History(
            "advance milliseconds=2500; advance milliseconds=2500; "
            "skew node=n0 seconds=3600; put node=n0"
        ),
    ),
    Mutation(
        "R27",
        "a value is removed when it has expired by one clock",
        "min([clock.own_us(), clock.now_us(), *clocks_us])",
        "clock.own_us()",
        History(
            "skew node=n0 seconds=3600; put_with_ttl node=n1 seconds=5; "
            "advance milliseconds=2500; advance milliseconds=2500"
        ),
    ),
    Mutation(
        "R27",
        "an expired value is replaced by an ordinary tombstone",
        "((key, None, 0), SEAL_TS, ()) for key in left_out",
        "((key, None, 0), max(v.expires - 1 for v in "
        "self.antichains.applied(key)), ()) for key in left_out",
        History(
            "put_with_ttl node=n0 seconds=1; advance milliseconds=5000; "
            "advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R28",
        "a write that was given up is not written again (H23)",
        "if not any(replica.cuts.above(version.dot)",
        "if any(version.dot",
        History("return_deleted_write node=n0"),
    ),
    Mutation(
        "R45",
        "an eviction does not name its value",
        "ts_below, _evicted_versions(siblings)",
        "ts_below, ()",
        History(
            "advance milliseconds=2000; evict_beside_slow_clock node=n0",
            policy="allkeys-lru",
        ),
    ),
    Mutation(
        "R45",
        "compaction forgets the pasts beside an eviction",
        "keeps_pasts or has_eviction(siblings)",
        "keeps_pasts",
        History(
            "advance milliseconds=2000; evict_beside_slow_clock node=n0",
            policy="allkeys-lru",
        ),
    ),
    Mutation(
        "R46",
        "a freed value is left out of a join",
        "siblings = _originals(stored)",
        "siblings = {v: v for v in stored}",
        "tests.slow.protocol.test_absent_versions.ExpiredTests."
        "test_merges_as_after_a_short_partition",
    ),
    Mutation(
        "R65",
        "a clear has not seen what its node had",
        "with_seen(write, join(*seen))",
        "with_seen(write, {})",
        History("put node=n0; advance milliseconds=50; flush node=n0 waits=True"),
    ),
    Mutation(
        "R65",
        "a clear removes the writes that it has not seen",
        "if one.counter > self.seen.get(one.actor, 0):",
        "if one.is_seal:",
        History(
            "put node=n0; advance milliseconds=50; flush node=n0 waits=True; "
            "put node=n0; advance milliseconds=50"
        ),
    ),
    Mutation(
        "R65",
        "a read of the durable state ignores clears",
        "clears = self.clears.durable\n        return shown(",
        "clears = []\n        return shown(",
        History("put node=n0; advance milliseconds=50; flush node=n0 waits=True"),
    ),
    Mutation(
        "R65",
        "a settled clear is never dropped",
        "replica.drop_clears(of_key)",
        "pass",
        History(
            "put node=n0; advance milliseconds=50; flush node=n0 waits=True", nodes=2
        ),
    ),
    Mutation(
        "R65",
        "a flush resets no reader of the feed",
        "return leq(durable.horizon, since.done) and not is_flushed",
        "return leq(durable.horizon, since.done)",
        History(
            "put node=n0; watch reader=0 node=n0 waits=True; put node=n0; "
            "advance milliseconds=50; flush node=n0 waits=True"
        ),
    ),
)
