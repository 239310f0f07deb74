"""Ways to break the rules of replication and early answers."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R1",
        "a restarted process keeps its actor and continues from the stored counter",
        "make_actor(name, rng.getrandbits(INCARNATION_BITS))",
        "make_actor(name, INCARNATION_BITS)",
        "tests.unit.core.replica.test_replica.IdentityTests."
        "test_every_start_has_an_actor_of_its_own",
        also=(
            (
                "self.durable_commit = 0\n",
                "self.durable_commit = 0\n"
                "        self.writers.first.counter = "
                "self.applied_vv.get(self.actor, 0)\n",
            ),
        ),
    ),
    Mutation(
        "R2",
        "timestamps never decrease",
        "ts = min(max(wall_us + self.editor.clock_ahead_us, 0), COUNTER_MAX)",
        "old = [v for w in writes for v in self.antichains.applied(w[0])]\n"
        "        ts = max([wall_us, *(v.ts + 1 for v in old)])",
        "tests.unit.core.replica.test_replica.WriteTests."
        "test_the_timestamp_is_the_wall_clock",
    ),
    Mutation(
        "R3",
        "a write is acknowledged before it is on disk",
        "await self.committer.durable(commit, with_others=True)",
        "self.committer.durable(commit).addErrback(lambda _: None)",
        History("slow node=n0 delay_ms=900; put node=n0; advance milliseconds=200"),
    ),
    Mutation(
        "R4",
        "of two concurrent versions only the later one is kept (H1)",
        "return (*[x for x in siblings if not dominates(version, x)], version)",
        "kept = (*[x for x in siblings if not dominates(version, x)], version)\n"
        "    return (max(kept, key=rank),)",
        "tests.cluster.protocol.test_versions.ArrivalOrderTests."
        "test_h01_replicas_agree_in_whatever_order_they_hear",
    ),
    Mutation(
        "R5",
        "with equal timestamps, node names are compared as text",
        "return version.ts, name_order(version.origin), version.actor, version.counter",
        "return version.ts, version.origin, version.actor, version.counter",
        "tests.unit.core.test_versions.WinnerTests."
        "test_h14_equal_timestamps_go_by_name_as_a_number",
    ),
    Mutation(
        "R6",
        "a delta claims more than its snapshot contains",
        "return self._delta(base, frontier, versions)",
        "return self._delta(base, replica.applied, versions)",
        History(
            "partition members=n0; put node=n0; advance milliseconds=1100; "
            "slow node=n0 delay_ms=900; put client=1 node=n0; "
            "advance milliseconds=50; heal; get node=n1; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R7",
        "the base of a delta is not checked (H5)",
        "if not self.holds_all or not leq(delta.base, self.applied_vv):",
        "if not self.holds_all:",
        "tests.cluster.protocol.test_deltas.DeltaTests."
        "test_h05_a_delta_for_lost_data_leaves_no_hole",
    ),
    Mutation(
        "R8",
        "a push is acknowledged before its commit",
        "on_applied()\n        try:\n            await stored",
        "on_applied()\n        try:\n            stored.addErrback(repr)",
        History("slow node=n1 delay_ms=900; put node=n0; advance milliseconds=200"),
        also=(
            (
                "restrict(replica.durable.vv, sorted(",
                "restrict(replica.applied.vv, sorted(",
            ),
        ),
    ),
    Mutation(
        "R18",
        "a node ignores the L of its peers (H19)",
        "if self.lamport < lamport < COUNTER_MAX:",
        "if not lamport:",
        "tests.cluster.protocol.test_payloads.PayloadTests.test_h19_nodes_send_their_l",
    ),
    Mutation(
        "R19",
        "a node gossips only with live members (H13)",
        "self._shuffle.draw(members.peers, self.runtime.rng)",
        "self._shuffle.draw(members.peers & members.alive(), self.runtime.rng)",
        History(
            "partition members=n0,n1; advance milliseconds=5000; put node=n0; "
            "advance milliseconds=200"
        ),
        also=(
            (
                "if name in members.peers and now - "
                "self.exchanges.started_at(name) >= wait:",
                "if name in members.alive() and now - "
                "self.exchanges.started_at(name) >= wait:",
            ),
        ),
    ),
    Mutation(
        "R21",
        "a push can end within a batch",
        "if version.past.get(version.actor, 0) <= version.counter:",
        "if version:",
        History(
            "batch node=n0; advance milliseconds=200; batch node=n1 key=1; "
            "advance milliseconds=200",
            settings="small limits",
        ),
    ),
    Mutation(
        "R21",
        "a restored sibling comes after its winner",
        "first.actor: first.counter - 1}",
        "first.actor: writer.counter}",
        History("import_siblings node=n0; advance milliseconds=200"),
    ),
    Mutation(
        "R21",
        "a restored sibling has the timestamp of its winner",
        "max(won.version.ts - rank_offset, 0)",
        "won.version.ts",
        History("import_siblings node=n0; advance milliseconds=200"),
    ),
    Mutation(
        "R41",
        "all nodes of a site fetch a large delta at once",
        "may_object and self.site_lock.objects(peer)",
        "False",
        "tests.slow.replication.test_site_links.CatchUpTests.test_once",
    ),
    Mutation(
        "R55",
        "a start ignores the journal",
        "_recover(self._storage, self._replica)",
        "[]",
        History(
            "advance milliseconds=2000; "
            "ambush event='journal' nth=1 how='crash' milliseconds=0 offset=0; "
            "witness draw=1; recover milliseconds=0",
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "the payload of an early answer names its write",
        "payload=accepted.request.payload,",
        "payload=accepted.request.payload._replace(vector=early),",
        History(
            "advance milliseconds=2000; witness draw=1; advance milliseconds=500",
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "a read ignores that its replica lacks early writes",
        "not seen or leq(seen, self._visible_vv(site))",
        "True",
        History(
            "advance milliseconds=2000; "
            "ambush event='journal' nth=2 how='crash' milliseconds=4000 "
            "offset=0; witness draw=1; recover milliseconds=0",
            nodes=3,
            k=3,
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "connections stay open after a loss",
        "open_session(self._abort_all)",
        "open_session(lambda: None)",
        History(
            "advance milliseconds=2000; "
            "ambush event='journal' nth=2 how='power-cut' milliseconds=4000 "
            "offset=0; witness draw=1; recover milliseconds=0",
            nodes=3,
            k=3,
            commit_ms=500,
        ),
    ),
    Mutation(
        "R55",
        "a commit clears the journal although later promises are owed",
        "            if self._journal is not None:\n"
        "                self._journal.release()\n"
        "        return True",
        "        if self._journal is not None:\n"
        "            self._journal.release()\n"
        "        return True",
        History(
            "advance milliseconds=2000; race apart=False; "
            "slow node=n0 delay_ms=50; race draw=1 apart=False",
            commit_ms=5,
            knobs=(("storage.sqlite.tables.memtable.SMALL_ROWS", 1),),
        ),
    ),
    Mutation(
        "R56",
        "the first frame of a connection carries a write",
        "return self._question.repeatable and self.pool.may_try_frames",
        "return self.pool.may_try_frames",
        "tests.unit.peers.test_frames.ProxyTests.test_no_request_fails",
    ),
    Mutation(
        "R62",
        "a commit is not synced",
        "        self._sync_or_refuse()\n        self._serial += 1",
        "        self._serial += 1",
        History(
            "advance milliseconds=2000; put node=n0; advance milliseconds=100; "
            "put node=n0; advance milliseconds=100; cut_power node=n0 draw=5; "
            "advance milliseconds=100"
        ),
    ),
    Mutation(
        "R62",
        "a start ignores the commits of the log",
        "writing.recover(logged)",
        "writing.recover(())",
        History(
            "advance milliseconds=2000; put node=n0; advance milliseconds=100; "
            "put node=n0; advance milliseconds=100; cut_power node=n0 draw=5; "
            "advance milliseconds=100"
        ),
    ),
    Mutation(
        "R64",
        "a point read finds a replaced row",
        'f"version WHERE {NOT_REPLACED} AND {ANY_LIVENESS}"',
        'f"version WHERE {ANY_LIVENESS}"',
        "tests.slow.storage.sqlite.test_replaced.WaitingTests.test_no_query_finds_them",
    ),
)
