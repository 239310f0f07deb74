"""Ways to break the rules for splits and moves."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_KEPT = "copies[place_of(key)].add_row(dot, stage, hash_)"
_COPY = "make_record(state, self._count.tally(whole))"
_COPY_WITH = _COPY.replace("state", "msgspec.structs.replace(state, {})")
_LAST = "self._execute('SELECT a.name, max(dot & (1 << 43) - 1) FROM main.version"
_LAST += " JOIN main.actor a ON a.id = dot >> 43 GROUP BY 1')"
_HAS_CAUGHT_UP = "return not (has_all and peer in self._members.replicas())"

MUTATIONS = (
    Mutation(
        "G2",
        "all groups have the same keys for messages",
        '_derive(secret, b"peer") for secret in roots',
        '_derive(secret, b"peer") for secret in self._secrets',
        "tests.groups.test_layout.LayoutTests.test_stores",
    ),
    Mutation(
        "G5",
        "a machine that has not split accepts a finer payload",
        "        if label >= 2 * groups:\n",
        "        if label >= 2 * groups:\n"
        "            return list(range(groups))\n"
        "        if not groups:\n",
        "tests.groups.test_parts.CheckpointTests.test_split",
    ),
    Mutation(
        "G5",
        "a payload from before a split is ignored",
        "(label + 1) * halves - groups)",
        "(label + 1) * halves - groups)[: halves == 1]",
        "tests.groups.test_parts.PayloadTests.test_nothing_is_lost",
    ),
    Mutation(
        "G8",
        "a split keeps the checksum of the whole store",
        "live_hash=self._hash,",
        "live_hash=whole.live_hash,",
        "tests.storage.sqlite.test_split_copy.HalvesTests."
        "test_halves_have_exactly_what_the_whole_has",
    ),
    Mutation(
        "G8",
        "a split keeps foreign keys",
        _KEPT,
        "copies[1].add_row(dot, stage, hash_)",
        "tests.storage.sqlite.test_split_copy.HalvesTests."
        "test_halves_have_exactly_what_the_whole_has",
    ),
    Mutation(
        "G8",
        "a split does not copy VV",
        _COPY,
        _COPY_WITH.format(f"vv=dict({_LAST})"),
        "tests.storage.sqlite.test_split_copy.HalvesTests."
        "test_halves_have_exactly_what_the_whole_has",
    ),
    Mutation(
        "G8",
        "a split does not copy the floor",
        _COPY,
        _COPY_WITH.format("floor={}"),
        History(
            "put node=n0; delete_and_compact; advance milliseconds=5000; "
            "split_all node=n0 groups=2 gap_ms=0; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R16",
        "a member is moved while another one is silent",
        "sorted(members.peers):\n            if peer not in theirs:",
        "sorted(theirs):\n            if peer not in theirs:",
        "tests.cluster.test_views.ViewTests."
        "test_a_move_does_not_undo_a_removal_that_its_node_has_missed",
    ),
    Mutation(
        "R16",
        "a member is moved while another one has a different view",
        "if theirs[peer] != mine:",
        "if not theirs[peer]:",
        "tests.cluster.test_views.ViewTests."
        "test_a_move_does_not_undo_a_removal_that_its_node_has_missed",
    ),
    Mutation(
        "R16",
        "after a move, a former replica counts as serving",
        _HAS_CAUGHT_UP,
        "return not has_all",
        "tests.cluster.test_splits_and_moves.MoveTests."
        "test_no_node_catches_up_with_a_former_replica",
    ),
    Mutation(
        "R16",
        "after a move, a delta from before it counts",
        _HAS_CAUGHT_UP,
        "return peer not in self._members.replicas()",
        "tests.cluster.test_splits_and_moves.MoveTests."
        "test_no_node_catches_up_with_an_earlier_delta",
    ),
    Mutation(
        "R15",
        "a write is marked stale because its replica has become a proxy since",
        "is_replica else was_fresh",
        "is_replica else False",
        "tests.requests.routing.test_policy.RaceTests.test_stand_in_steps_down",
    ),
    Mutation(
        "R28",
        "the seal that ends a return has the key of a client",
        "writer.mint((NO_KEY,",
        'writer.mint(("-",',
        "tests.protocol.test_lost_writes.ReturnTests."
        "test_the_last_seal_deletes_no_value",
    ),
)
