"""Ways to break the rules of replication and compaction, R1 to R12."""

from __future__ import annotations

from tests.simulation.mutation import Mutation, Search

_WAITS_FOR_DISK = "await self.replica_set.committer.durable(commit, with_others=True)"
_RANK = "return version.ts, name_order(version.origin), version.actor, version.counter"
_KEEPS_ALL = "return (*[x for x in siblings if not dominates(version, x)], version)"
_PAST = "past = join(self.replaced(write[0] for write in writes), payload.vector)"
_CLAIMS = "return self._delta(base, frontier, versions)"
_CHECKS_BASE = "if not self._holds_all or not leq(delta.base, self._vv):"
_DROPS_SEALS = """\
            if version.is_seal:
                continue
"""
_IS_LEAVING = "if members.leaving(reported_at):"
_IS_REPORT = "if self.keeps(vectors.vv) and self.keeps(vectors.dropped):"
_FENCES = """\
        if not covers(self.claim, dot):
            return False
"""

MUTATIONS = (
    Mutation(
        "R1",
        "a restarted process keeps its actor and continues from the stored counter",
        "make_actor(name, rng.getrandbits(INCARNATION_BITS))",
        "make_actor(name, INCARNATION_BITS)",
        Search(
            "plain",
            "merging",
            operations="put 0 0 0; advance 200; partition 1; reinstall 0; put 0 0 1; "
            "heal; advance 2500",
        ),
        also=(
            (
                "self.durable_commit = self._replayed_in = 0\n",
                "self.durable_commit = self._replayed_in = 0\n"
                "        self.writers.first.counter = self._vv.get(self.actor, 0)\n",
            ),
        ),
    ),
    Mutation(
        "R2",
        "timestamps never decrease",
        "ts = min(max(wall_us, 0), COUNTER_MAX)",
        "old = [v for w in writes for v in self.antichains.applied(w[0])]\n"
        "        ts = max([wall_us, *(v.ts + 1 for v in old)])",
        Search("plain", "merging"),
    ),
    Mutation(
        "R2",
        "whole seconds are compared, and microseconds are shown",
        _RANK,
        _RANK.replace("version.ts,", "version.ts // 1_000_000,"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R3",
        "the clock ignores the pasts of received versions (H7)",
        "self._clock = join(self._clock, version.upto)",
        "assert version",
        Search("plain", "merging"),
    ),
    Mutation(
        "R3",
        "a write does not come after its client's payload",
        _PAST,
        _PAST.replace(", payload.vector", ", EMPTY"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R3",
        "a write is acknowledged before it is on disk",
        _WAITS_FOR_DISK,
        "self.replica_set.committer.durable(commit).addErrback(lambda _: None)",
        Search("plain", "merging"),
    ),
    Mutation(
        "R3",
        "an answer does not wait for a second replica to have the write",
        "await copied\n",
        "pass\n",
        Search("plain", "merging"),
    ),
    Mutation(
        "R4",
        "of two concurrent versions only the later one is kept (H1)",
        _KEEPS_ALL,
        f"{_KEEPS_ALL.replace('return', 'kept =')}\n    return (max(kept, key=rank),)",
        Search("plain", "merging"),
    ),
    Mutation(
        "R5",
        "with equal timestamps, node names are compared as text",
        _RANK,
        _RANK.replace("name_order(version.origin)", "version.origin"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R6",
        "reads show writes that are not on disk yet",
        "siblings = self.antichains.durable(key)\n        upto = [",
        "siblings = self.antichains.applied(key)\n        upto = [",
        Search("plain", "merging"),
    ),
    Mutation(
        "R6",
        "a commit does not renew the cached versions of its keys",
        "self._recent.put(key, siblings)\n                continue",
        "continue",
        Search("plain", "merging"),
    ),
    Mutation(
        "R6",
        "cached versions are kept when a delta in parts becomes valid",
        "> commit]\n            self._recent.clear()",
        "> commit]",
        Search("plain", "merging"),
    ),
    Mutation(
        "R6",
        "a delta claims more than its snapshot contains",
        _CLAIMS,
        _CLAIMS.replace("frontier", "replica.applied"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R7",
        "the base of a delta is not checked (H5)",
        _CHECKS_BASE,
        "if not self._holds_all:",
        "tests.protocol.test_deltas.DeltaTests",
    ),
    Mutation(
        "R7",
        "a delta in parts becomes valid after its first part (H2)",
        "delta.versions, None, bool(delta.session), 0",
        "delta.versions, None, False, 0",
        Search("plain", "merging"),
    ),
    Mutation(
        "R7",
        "the rest of a delta leaves out what its first snapshot had not listed yet",
        "stage.staged[stage.last] = ",
        "stage.staged = dict(stage.claim)  # ",
        Search(
            "plain",
            "merging",
            operations="batch 0 0 0; batch 1 1 1; copy_without_snapshots 0 0; "
            "copy_without_snapshots 1 1",
        ),
    ),
    Mutation(
        "R7",
        "the clock ignores the pasts of versions received in parts",
        "self._clock = join(self._clock, stage.upto)",
        "assert stage",
        Search("plain", "merging"),
    ),
    Mutation(
        "R7",
        "a process can continue a delta in parts that another one began",
        "runtime.rng.getrandbits(SESSION_BITS)",
        "SESSION_BITS",
        "tests.simulation.test_parts.SessionTests."
        "test_a_delta_ends_with_the_process_that_began_it",
    ),
    Mutation(
        "R8",
        "a push is accepted although versions before it are missing",
        "else vv.get(actor, 0) == counter - 1",
        "else vv.get(actor, 0) < counter",
        Search("plain", "merging"),
    ),
    Mutation(
        "R9",
        "a tombstone is dropped when it is stable, without a seal (H4)",
        _DROPS_SEALS,
        _DROPS_SEALS.replace("is_seal", "value is None"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R9",
        "no seal is ever written",
        "seal = seal and self.may_seal",
        "seal = False",
        Search("plain", "merging"),
    ),
    Mutation(
        "R9",
        "a seal is written while the clock is ahead of VV (H18)",
        "return leq(self._clock, self._vv)",
        "return True",
        Search("plain", "merging", operations="hear_of_missing_write 0 0"),
        also=(
            (
                "self.writers.begin(here, self._vv, writes=len(writes))",
                "self.writers.first, join(self._vv, self._clock)",
            ),
        ),
    ),
    Mutation(
        "R9",
        "a tombstone is dropped by range, as a seal is",
        "(length(value) = 0 AND ts = {SEAL_TS})",
        "(length(value) = 0)",
        Search("plain", "merging"),
    ),
    Mutation(
        "R9",
        "a write removes a seal that a commit in flight drops",
        "if v.dot not in seals]",
        "if seals]",
        "tests.core.replica.test_pending.RangeTests",
    ),
    Mutation(
        "R10",
        "a node below the floor gets an ordinary delta (H11)",
        "full = not leq(frontier.floor, base)",
        "full = False",
        Search("plain", "merging"),
    ),
    Mutation(
        "R10",
        "a full join removes nothing",
        _FENCES,
        _FENCES.replace("if not covers(self.claim, dot)", "if self"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R10",
        "a full join removes versions that its sender has never had",
        _FENCES,
        _FENCES.replace("if not covers(self.claim, dot)", "if not self"),
        Search("plain", "merging"),
    ),
    Mutation(
        "R10",
        "a node does not join the floors of its peers into its own",
        "floor = join(self._floor, floor)\n        if vv",
        "floor = self._floor\n        if vv",
        Search("plain", "merging"),
    ),
    Mutation(
        "R11",
        "pasts are forgotten without raising the floor",
        "self._floor = join(self._floor, floor)\n                changed",
        "assert floor\n                changed",
        Search("plain", "merging"),
    ),
    Mutation(
        "R11",
        "a past is forgotten when only the dot of its version is stable",
        "and leq(upto, stable):\n            floor",
        "and version.counter <= stable.get(version.actor, 0):\n            floor",
        Search("plain", "merging"),
    ),
    Mutation(
        "R11",
        "a range of pasts is forgotten when only its dots are stable",
        "is not None and leq(pasts.upto, stable):",
        "is not None:",
        Search("plain", "merging"),
    ),
    Mutation(
        "R11",
        "a range of pasts is forgotten without raising the floor",
        "replica.raise_floor(pasts.upto)",
        "pass",
        Search("plain", "merging"),
        also=(
            ("if leq(pasts.upto, meet(self.durable.floor, self._floor)):", "if pasts:"),
        ),
    ),
    Mutation(
        "R12",
        "members that have not reported are ignored",
        "            return EMPTY\n        low",
        "            continue\n        low",
        Search("plain", "merging"),
    ),
    Mutation(
        "R12",
        "the last writes of removed members are ignored",
        _IS_LEAVING,
        "if False:",
        Search("plain", "merging", operations="remove_during_write 0 0"),
    ),
    Mutation(
        "R12",
        "compaction goes on when a removed node knows of its removal",
        _IS_LEAVING,
        "if {*members.leaving(reported_at)} & {*members.unaware()}:",
        "tests.protocol.test_crdts.RemovedNodeTests.test_it_forgets_its_removal",
    ),
    Mutation(
        "R12",
        "any VV that a peer sends counts as its report (H17)",
        _IS_REPORT,
        "if vectors:",
        Search("plain", "merging", operations="send_only_vectors 0 0"),
    ),
    Mutation(
        "R12",
        "a report counts although writes that its node dropped are missing",
        _IS_REPORT,
        "if self.keeps(vectors.vv):",
        Search("plain", "merging", operations="drop_writes_at_proxy 0 0"),
        also=(
            ("if theirs.whole and replica_set.keeps(vv):", "if replica_set.keeps(vv):"),
        ),
    ),
    Mutation(
        "R12",
        "a proxy reports what it has heard while an older write is not on disk (H20)",
        "self._clock if self.idle else self.durable.clock",
        "self._clock",
        Search("plain", "merging", operations="delete_during_commit 0 0"),
    ),
)
