"""
Ways to break the rules for splits and moves; they are tried on histories with those.

``python -m tests.simulation.mutations`` prints the checker that notices each.
"""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_KEPT = "copies[place_of(key)].add_row(dot, stage, hash_)"
_GRAVES = "copies[place_of(key)].add_grave(dot, key)"
_COPY = "make_record(state, self._count.tally(whole))"
_LAST = "self._execute('SELECT a.name, max(dot & (1 << 43) - 1) FROM main.version"
_LAST += " JOIN main.actor a ON a.id = dot >> 43 GROUP BY 1')"
_MOVES = "tests.simulation.test_groups.MoveTests"
_HAS_CAUGHT_UP = "return not (has_all and peer in self._members.replicas())"


def _broken(rule: str, says: str, old: str, new: str, test: str = "") -> Mutation:
    return Mutation(rule, says, ((old, new),), test, groups=True)


def _without(says: str, change: str, *, test: str = "") -> Mutation:
    copy = _COPY.replace("state", f"msgspec.structs.replace(state, {change})")
    return Mutation(
        "G8", f"a split does not copy {says}", ((_COPY, copy),), test, groups=True
    )


GROUPS = (
    _broken(
        "G2",
        "all groups have the same keys for messages",
        '_derive(secret, b"peer") for secret in known',
        '_derive(secret, b"peer") for secret in self._given',
    ),
    _broken(
        "G5",
        "a machine that has not split accepts a finer payload",
        "        if label >= 2 * groups:\n",
        "        if label >= 2 * groups:\n"
        "            return list(range(groups))\n"
        "        if not groups:\n",
        test="tests.groups.test_parts.CheckpointTests.test_split",
    ),
    _broken(
        "G5",
        "a payload from before a split is ignored",
        "(label + 1) * halves - groups)",
        "(label + 1) * halves - groups)[: halves == 1]",
    ),
    _broken(
        "G8",
        "a split keeps the checksum of the whole store",
        "live_hash=self._hash,",
        "live_hash=whole.live_hash,",
    ),
    _broken(
        "G8",
        "a split keeps foreign keys",
        _KEPT,
        "copies[1].add_row(dot, stage, hash_)",
    ),
    _broken(
        "G8",
        "a split leaves out the versions of stages",
        _KEPT,
        f"stage or {_KEPT}",
    ),
    _broken(
        "G8",
        "a split does not copy fences",
        _COPY,
        _COPY.replace("whole", "Tally(serial=whole.serial, valid=whole.valid)"),
    ),
    _broken("G8", "a split does not copy graves", _GRAVES, "pass"),
    _broken(
        "G8", "a split keeps foreign graves", _GRAVES, "copies[1].add_grave(dot, key)"
    ),
    _without("VV", f"vv=dict({_LAST})"),
    _without("the clock", "clock={}"),
    _without("the floor", "floor={}"),
    _without(
        "the cuts",
        "cuts={}",
        test="tests.protocol.test_lost_writes.ReturnTests.test_h22_also_after_a_split",
    ),
    _broken(
        "R16",
        "a member is moved while another one is silent",
        "sorted(members.peers):\n            if peer not in theirs:",
        "sorted(theirs):\n            if peer not in theirs:",
        test="tests.simulation.test_views.ViewTests"
        ".test_a_move_does_not_undo_a_removal_that_its_node_has_missed",
    ),
    _broken(
        "R16",
        "a member is moved while another one has a different view",
        "if theirs[peer] != mine:",
        "if not theirs[peer]:",
        test="tests.simulation.test_views.ViewTests"
        ".test_a_move_does_not_undo_a_removal_that_its_node_has_missed",
    ),
    Mutation(
        "R16",
        "after a move, a former replica counts as serving",
        ((_HAS_CAUGHT_UP, "return not has_all"),),
        test=f"{_MOVES}.test_no_node_catches_up_with_a_former_replica",
    ),
    Mutation(
        "R16",
        "after a move, a delta from before it counts",
        ((_HAS_CAUGHT_UP, "return peer not in self._members.replicas()"),),
        test=f"{_MOVES}.test_no_node_catches_up_with_an_earlier_delta",
    ),
    Mutation(
        "R15",
        "equal hashes confirm a view that has changed since",
        (("hello.header, vv, view,", "hello.header, vv, self.members.view,"),),
        test=f"{_MOVES}.test_equal_hashes_from_before_a_move_confirm_nothing",
    ),
    Mutation(
        "R15",
        "a write is marked stale because its replica has become a proxy since",
        (("is_replica else was_fresh", "is_replica else False"),),
        test="tests.requests.routing.test_policy.RaceTests.test_stand_in_steps_down",
    ),
    Mutation(
        "R15",
        "a former replica serves before it has noticed its promotion",
        (("and self.was_replica is not False", ""),),
        test=f"{_MOVES}.test_a_former_replica_that_is_cut_off_with_a_proxy",
    ),
    Mutation(
        "R28",
        "the seal that ends a return has the key of a client",
        (("writer.mint((NO_KEY,", 'writer.mint(("-",'),),
        test="tests.protocol.test_lost_writes.ReturnTests"
        ".test_the_last_seal_deletes_no_value",
    ),
)
