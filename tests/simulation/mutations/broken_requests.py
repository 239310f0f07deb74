"""Ways to break the rules for requests and members, R13 to R23 and R37."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_HERE = "return join(self.applied_floor, *upto)"
_NONE = "upto={} if is_covered else {},"
_CLAIMS = "return self._delta(base, frontier, versions)"
_READ_PAYLOAD = "vector = join(self.durable.floor, payload.vector, *upto)"
_SERVING = "msgspec.structs.replace(result, fresh=False)"
_LAG = """\
        self.level = Standing.LAGGING
        self._served_since_promotion = self._may_serve_first = False
"""
_NEWER = "newer = max(self, other, key=lambda member: (member.n, not member.present))"
_READ_L = """\
        self.tick(payload.lamport)
        vector = join("""
_EMPTY_BASE = "base = peer_vv if replica.holds_all else restrict(peer_vv, actors)"
_DIALS = "if name in members.peers and now - self.exchanges.started_at(name) >= wait:"

MUTATIONS = (
    Mutation(
        "R13",
        "the delta of a proxy has no base (H5)",
        _EMPTY_BASE,
        "base = peer_vv if replica.holds_all else {}",
        "tests.protocol.test_deltas.DeltaTests."
        "test_h05_a_late_delta_of_a_proxy_has_a_base_too",
        also=(
            (_CLAIMS, _CLAIMS.replace("(base,", "(base if replica.holds_all else {},")),
        ),
    ),
    Mutation(
        "R13",
        "a proxy follows the VVs of its peers, but not their clocks (H7)",
        "replica.hear_clock(vectors.clock)",
        "assert vectors",
        "tests.protocol.test_versions.ClosedPastTests."
        "test_h07_a_proxy_follows_clocks_not_vectors_alone",
    ),
    Mutation(
        "R13",
        "a write replaces versions that its node has only heard of",
        _HERE,
        "return join(self.applied_vv, self.applied_clock)",
        "tests.core.replica.test_replica.WriteTests."
        "test_a_write_of_two_keys_replaces_the_versions_of_both",
    ),
    Mutation(
        "R13",
        "a write replaces missing versions that another client has named",
        "self.first if leq(past, vv) else self.second",
        "self.first",
        "tests.core.replica.test_replica.WriteTests."
        "test_what_one_client_names_counts_for_its_own_writes_only",
    ),
    Mutation(
        "R13",
        "a forwarded write does not replace what the forwarder has",
        "upto={} if is_covered else self._second_tries.replaced(request),",
        _NONE,
        History(
            "lose percent=100; put node=n1; advance milliseconds=10; end_noise; "
            "full node=n1 full=True; put client=1 node=n1; "
            "advance milliseconds=700"
        ),
    ),
    Mutation(
        "R13",
        "a large read fails with the one replica that was asked for it",
        "if results or left_s < settings.read_try_s",
        "if tries or left_s < settings.read_try_s",
        "tests.protocol.test_large_reads.RedisTests.test_killed",
    ),
    Mutation(
        "R13",
        "a read that is too long runs at each replica in turn",
        "left_s = until - runtime.now()\n            if results",
        "left_s = settings.long_read_s\n            if results",
        "tests.protocol.test_large_reads.RedisTests.test_slow_read_runs_once",
    ),
    Mutation(
        "R14",
        "the payload of a read names only the winner (H3)",
        _READ_PAYLOAD,
        _READ_PAYLOAD.replace(
            "*upto",
            "*(v.upto for v in siblings"
            " if v is self.antichains.values.shown(siblings, wall_us=wall_us))",
        ),
        "tests.core.replica.test_replica.ReadTests."
        "test_the_payload_names_the_losers_too",
    ),
    Mutation(
        "R14",
        "the payload for an absent key leaves out the floor (H16)",
        _READ_PAYLOAD,
        _READ_PAYLOAD.replace("self.durable.floor, ", ""),
        "tests.protocol.test_compaction.ReaderTests."
        "test_h16_the_payload_of_an_absent_key_covers_the_floor",
    ),
    Mutation(
        "R14",
        "a read does not wait for the writes that its payload names",
        "await self._causal_fetch.for_read(key, payload.vector, request.deadline)",
        "assert payload",
        "tests.replication.test_cluster.CausalityTests."
        "test_a_read_fetches_what_its_payload_names",
    ),
    Mutation(
        "R14",
        "an answer that lacks writes from its payload is not flagged",
        "self.lamport),\n            fresh=is_fresh,\n",
        "self.lamport),\n",
        "tests.core.replica.test_replica.ReadTests."
        "test_a_payload_that_is_not_covered_makes_the_answer_stale",
    ),
    Mutation(
        "R14",
        "a replica passes a long read on with the time limit of a short one",
        "request.operation is Operation.QUERY and not is_patient",
        "request.operation is Operation.QUERY",
        "tests.protocol.test_sick_disks.RelayedReadTests.test_long_read",
    ),
    Mutation(
        "R15",
        "a node serves before its first delta (H15)",
        _LAG,
        _LAG.replace("LAGGING", "SERVING"),
        "tests.protocol.test_catching_up.NewReplicaTests."
        "test_a_full_disk_does_not_undo_a_demotion",
    ),
    Mutation(
        "R15",
        "a node that catches up waits for writes that a peer has dropped",
        "self.standing.heard_dropped(peer, vectors.dropped)",
        "pass",
        "tests.protocol.test_proxies.DroppedWriteTests."
        "test_a_replica_does_not_wait_for_them_forever",
    ),
    Mutation(
        "R15",
        "provisional answers are not flagged",
        _SERVING,
        "result",
        History(
            "put node=n0; advance milliseconds=200; partition members=n0; "
            "replace node=n0; advance milliseconds=700; get client=1 node=n0; "
            "advance milliseconds=700; get_with_max_staleness client=1 node=n0; "
            "advance milliseconds=700"
        ),
    ),
    Mutation(
        "R15",
        "a demoted node drops writes that other replicas lack",
        "if self._replicas_have_all() and self._replica.idle:",
        "if members.replicas() and self._replica.idle:",
        History(
            "kill node=n0; advance milliseconds=5000; partition members=n2; "
            "put node=n2; advance milliseconds=200; start node=n0; "
            "advance milliseconds=700; full node=n0 full=True; "
            "full node=n1 full=True; heal; advance milliseconds=5000; "
            "advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R15",
        "a successor serves before it has the data of removed members",
        "if vv is None or not leq(vv, durable)",
        "if False",
        "tests.cluster.test_views.SuccessorTests."
        "test_a_dead_predecessor_is_not_waited_for",
    ),
    Mutation(
        "R15",
        "new replicas catch up with each other when a peer has raised K",
        "moved |= bool(mine) and count.k > members.k",
        "pass",
        "tests.protocol.test_catching_up.CatchUpTests.test_k_is_raised_in_a_partition",
    ),
    Mutation(
        "R15",
        "a node that has missed its removal does not catch up",
        "is_added |= by_peer and _missed_removal(",
        "is_added |= False and _missed_removal(",
        "tests.protocol.test_catching_up.CatchUpTests."
        "test_return_after_an_unnoticed_removal",
    ),
    Mutation(
        "R15",
        "a step runs although its node has become a proxy while it waited",
        "self._catch_up_check.check(accepted.request)",
        "pass",
        "tests.protocol.test_catching_up.DemotionTests.test_first_command",
    ),
    Mutation(
        "R15",
        "a queued step is refused if its node has become a proxy",
        "NotPrimary, Postponed, NotReady)",
        "NotPrimary, NotReady)",
        "tests.protocol.test_catching_up.DemotionTests.test_later_command",
    ),
    Mutation(
        "R16",
        "removed members are not told of their removal",
        "if now >= self._next_removed_at:",
        "if not now:",
        History(
            "partition members=n0,n1; view at=n0 target=n2; view at=n0 target=n3; "
            "view at=n2 target=n0; view at=n2 target=n1; advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R16",
        "members that remove each other leave the view empty",
        "        if present or not self._entries:\n",
        "        if True:\n",
        History("remove_each_other alone=n0 dead=n0"),
    ),
    Mutation(
        "R16",
        "of members that remove each other, only the last one stays",
        "parted_n = min(repeated, default=max(counts))",
        "parted_n = max(counts)",
        History("remove_each_other alone=n0 dead=n0"),
    ),
    Mutation(
        "R16",
        "a view change does not increase n",
        "n = 1 + max((member.n for",
        "n = max((member.n for",
        History("view at=n0 target=n1; advance milliseconds=700"),
    ),
    Mutation(
        "R16",
        "of two view changes with the same n, each side keeps its own",
        _NEWER,
        "newer = max(self, other, key=lambda member: member.n)",
        History("readd_on_both_sides one=n0 target=n2"),
    ),
    Mutation(
        "R16",
        "a node does not adopt K from its peers",
        "own_count = own_count.join(count) if own_view.entries else count",
        "own_count = own_count if own_view.entries else count",
        History("k node=n0 k=3; advance milliseconds=2500"),
    ),
    Mutation(
        "R16",
        "a restart ends the wait of a new replica for the former one",
        "        self.was_replica = None\n",
        "        self.was_replica = None\n"
        "        self._replica.membership.set_after_move(False)\n",
        "tests.protocol.test_catching_up.CatchUpTests.test_restart_after_a_move",
    ),
    Mutation(
        "R17",
        "different data under equal VVs is not reported",
        "self.hash_mismatches += 1",
        "self.hash_mismatches += 0",
        History("corrupt_disk node=n0"),
    ),
    Mutation(
        "R17",
        "the checksum keeps the versions that a write replaces",
        "join_hashes([version_hash(version) for version in versions])",
        "0",
        History(
            "put node=n0; advance milliseconds=200; put node=n0; "
            "advance milliseconds=200; replace node=n1"
        ),
    ),
    Mutation(
        "R18",
        "a node ignores the L of its peers (H19)",
        "if self.lamport < lamport < COUNTER_MAX:",
        "if not lamport:",
        "tests.protocol.test_payloads.PayloadTests.test_h19_nodes_send_their_l",
    ),
    Mutation(
        "R18",
        "a read does not increase L",
        _READ_L,
        _READ_L.replace("self.tick(", "self.hear_lamport("),
        "tests.core.replica.test_replica.ReadTests."
        "test_every_answer_is_later_than_what_was_asked_with",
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
        also=((_DIALS, _DIALS.replace("members.peers", "members.alive()")),),
    ),
    Mutation(
        "R20",
        "payloads leave out retired actors without a marker",
        "packed[Actor(MARKER + generation)] = 1",
        "assert generation",
        "tests.core.gc.test_retired_actors.RetiredTests.test_an_unknown_marker_stays",
    ),
    Mutation(
        "R20",
        "clients get a marker before every member knows it",
        ".of(peer).retired == head",
        ".of(peer)",
        "tests.replication.compaction.test_deletes.GrowthTests."
        "test_no_marker_before_all_have_said_that_they_know_it",
    ),
    Mutation(
        "R20",
        "a node only pulls for a marker that it does not know",
        "if has_marker(missing):",
        "if has_marker({}):",
        "tests.replication.compaction.test_deletes.GrowthTests."
        "test_a_read_asks_for_a_marker_that_its_node_does_not_know",
    ),
    Mutation(
        "R20",
        "a node does not read the marker in a payload",
        "expanded = self.retired.unpack(vector)",
        "expanded = vector",
        "tests.replication.compaction.test_deletes.GrowthTests."
        "test_an_old_token_is_understood_later",
    ),
    Mutation(
        "R20",
        "an actor is retired while it still writes",
        "        and actor not in writing\n",
        "",
        "tests.core.gc.test_retired_actors.MayRetireTests."
        "test_only_actors_that_write_no_more_and_that_all_members_have",
        also=(
            (
                "dict(layered.above)",
                "{a: n for a, n in vector.items() if a not in layered.base.entries}",
            ),
        ),
    ),
    Mutation(
        "R20",
        "a received past keeps its marker",
        "message = _with_pasts(message, convert)",
        "pass",
        "tests.protocol.test_retired.PushTests.test_marker",
    ),
    Mutation(
        "R20",
        "a stored past keeps its marker",
        "self.vectors.unpack(past)",
        "past",
        "tests.protocol.test_retired.PushTests.test_marker",
    ),
    Mutation(
        "R20",
        "a forwarded payload with an unknown marker is refused",
        "convert, retired.unpack)",
        "convert, convert)",
        "tests.protocol.test_payloads.UnknownMarkerTests.test_a_forwarded_read",
    ),
    Mutation(
        "R21",
        "writes of a batch do not come after each other",
        "if writes > 1:",
        "if not writes:",
        "tests.requests.write.test_writes.BatchTests."
        "test_a_batch_is_visible_as_a_whole",
    ),
    Mutation(
        "R21",
        "a write that comes after missing ones shares the batch of its turn",
        "has_all(request.payload.vector, request.upto)",
        "has_all()",
        "tests.requests.write.test_coalescer.TurnTests."
        "test_a_missing_write_concerns_one_client",
    ),
    Mutation(
        "R21",
        "two writes of one key share the batch of their turn",
        "self._keys.isdisjoint(request.keys)",
        "True",
        "tests.requests.write.test_coalescer.TurnTests.test_one_key_keeps_its_order",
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
        "R22",
        "a repeated request is executed again",
        "find_execution(executed, request_id) if request_id else None",
        "executed.find('')",
        History(
            "get client=1 node=n0; advance milliseconds=50; put client=1 node=n0; "
            "advance milliseconds=200; repeat node=n0; advance milliseconds=200"
        ),
    ),
    Mutation(
        "R22",
        "deltas do not name the requests that made their writes",
        "executed.between(base, frontier.vv)",
        "executed.between({}, {})",
        History(
            "get client=1 node=n0; advance milliseconds=50; partition members=n0; "
            "put client=1 node=n0; advance milliseconds=5000; heal; "
            "advance milliseconds=2500; repeat node=n1; advance milliseconds=200"
        ),
    ),
    Mutation(
        "R23",
        "a condition is checked against what is on disk",
        "(self.antichains.durable if durable else self.antichains.applied)",
        "self.antichains.durable",
        "tests.requests.routing.test_policy.RaceTests.test_one_of_several_wins",
    ),
    Mutation(
        "R23",
        "every replica decides about conditions",
        "self.is_first() and self._has_taken_over",
        "bool(self.place)",
        "tests.requests.routing.test_policy.RaceTests.test_one_of_several_wins",
    ),
    Mutation(
        "R23",
        "an overtaken header takes the place of a replica away",
        "if header.place or header.wall_us > self.wall_us:",
        "if True:",
        "tests.protocol.test_primary.QueueTests.test_an_overtaken_header",
    ),
    Mutation(
        "R23",
        "a restarted node overlooks a primary that stands in for a dead replica",
        "if len(replicas) < len(order) and ",
        "if False and ",
        "tests.protocol.test_primary.QueueTests."
        "test_restart_while_a_stand_in_is_the_primary",
    ),
    Mutation(
        "R37",
        "a node serves alone before it has joined",
        "        if self.joining:\n",
        "        if False:\n",
        History("join_by_seeds seed=0"),
    ),
    Mutation(
        "R37",
        "a removed node may join",
        "if members.view.removed(name):",
        "if not name:",
        History("rejoin_with_empty_disk seed=0"),
    ),
    Mutation(
        "R37",
        "an empty founder does not ask its seeds",
        "View() if seeds.names else first_view",
        "first_view",
        History("return_empty_founder node=n0"),
    ),
    Mutation(
        "R37",
        "an empty founder does not wait for a silent seed",
        "values()} == {_NO_CLUSTER}",
        "values()} >= {_NO_CLUSTER}",
        History("return_empty_founder node=n0"),
    ),
)
