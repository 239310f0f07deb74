"""
One or more ways to break each rule of ``docs/internals/protocol.md`` from R1 to R23, as
patches.

``python -m tests.simulation.mutations`` prints the checker that notices each.
"""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_WAITS_FOR_DISK = "await self.replica_set.committer.durable(commit, with_others=True)"
_RANK = "return version.ts, name_order(version.origin), version.actor, version.counter"
_KEEPS_ALL = "return (*[x for x in siblings if not dominates(version, x)], version)"
_PAST = "past = join(self.replaced(write[0] for write in writes), payload.vector)"
_HERE = "return join(self._floor, *upto)"
_NONE = "upto={} if covered else {},"
_CLAIMS = "return self._delta(base, frontier, versions=versions)"
_READ_PAYLOAD = "vector = join(self.durable.floor, payload.vector, *upto)"
_CHECKS_BASE = "if not self._holds_all or not leq(delta.base, self._vv):"
_SERVING = "msgspec.structs.replace(found, fresh=False)"
_LAG = """\
        self.level = Standing.LAGGING
        self._served_since_promotion = self._may_serve_first = False
"""
_NEWER = "newer = max(self, other, key=lambda member: (member.n, not member.present))"
_LEAVES_SUM = """\
            self.visible -= 1
            self.live_hash ^= version_hash
"""
_READ_L = """\
        self._lamport = max(self._lamport, payload.lamport) + 1
        vector = join("""
_EMPTY_BASE = (
    "base = asker if replica.holds_all else restrict(asker, sorted(durable.vv))"
)
_DIALS = "if name in members.peers and now - self._dialled.get(name, -1e9) >= wait:"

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

RULES = (
    Mutation(
        "R1",
        "a restarted process keeps its actor and continues from the stored counter",
        (
            (
                "make_actor(name, rng.getrandbits(INCARNATION_BITS))",
                "make_actor(name, INCARNATION_BITS)",
            ),
            (
                "        self._load(stored)\n        self.durable_commit = 0\n",
                "        self._load(stored)\n        self.durable_commit = 0\n"
                "        self.writers.first.counter = self._vv.get(self.actor, 0)\n",
            ),
        ),
    ),
    Mutation(
        "R2",
        "timestamps never decrease",
        (
            (
                "ts = min(max(wall_us, 0), COUNTER_MAX)",
                "old = [v for w in writes for v in self.antichains.applied(w[0])]\n"
                "        ts = max([wall_us, *(v.ts + 1 for v in old)])",
            ),
        ),
    ),
    Mutation(
        "R2",
        "whole seconds are compared, and microseconds are shown",
        ((_RANK, _RANK.replace("version.ts,", "version.ts // 1_000_000,")),),
    ),
    Mutation(
        "R3",
        "the clock ignores the pasts of received versions (H7)",
        (("self._clock = join(self._clock, version.upto)", "assert version"),),
    ),
    Mutation(
        "R3",
        "a write does not come after its client's payload",
        ((_PAST, _PAST.replace(", payload.vector", ", EMPTY")),),
    ),
    Mutation(
        "R3",
        "a write is acknowledged before it is on disk",
        (
            (
                _WAITS_FOR_DISK,
                "self.replica_set.committer.durable(commit).addErrback(lambda _: None)",
            ),
        ),
    ),
    Mutation(
        "R3",
        "an answer does not wait for a second replica to have the write",
        (
            (
                "await self.pushes.acknowledged(writes[-1].last.version.dot)",
                "self.pushes.acknowledged(writes[-1].last.version.dot)",
            ),
        ),
    ),
    Mutation(
        "R4",
        "of two concurrent versions only the later one is kept (H1)",
        (
            (
                _KEEPS_ALL,
                f"{_KEEPS_ALL.replace('return', 'kept =')}\n"
                "    return (max(kept, key=rank),)",
            ),
        ),
    ),
    Mutation(
        "R5",
        "with equal timestamps, node names are compared as text",
        ((_RANK, _RANK.replace("name_order(version.origin)", "version.origin")),),
    ),
    Mutation(
        "R6",
        "reads show writes that are not on disk yet",
        (
            (
                "siblings = self.antichains.durable(key)\n        upto = [",
                "siblings = self.antichains.applied(key)\n        upto = [",
            ),
        ),
    ),
    Mutation(
        "R6",
        "a commit does not renew the cached versions of its keys",
        (("self._recent.put(key, siblings)\n                continue", "continue"),),
    ),
    Mutation(
        "R6",
        "cached versions are kept when a delta in parts becomes valid",
        (("> commit]\n            self._recent.clear()", "> commit]"),),
    ),
    Mutation(
        "R6",
        "a delta claims more than its snapshot contains",
        ((_CLAIMS, _CLAIMS.replace("frontier", "replica.applied")),),
    ),
    Mutation(
        "R7",
        "the base of a delta is not checked (H5)",
        ((_CHECKS_BASE, "if not self._holds_all:"),),
    ),
    Mutation(
        "R7",
        "a delta in parts becomes valid after its first part (H2)",
        (
            (
                "delta.versions, None, bool(delta.session), 0",
                "delta.versions, None, False, 0",
            ),
        ),
    ),
    Mutation(
        "R7",
        "the rest of a delta leaves out what its first snapshot had not listed yet",
        (("stage.staged[stage.last] = ", "stage.staged = dict(stage.claim)  # "),),
    ),
    Mutation(
        "R7",
        "the clock ignores the pasts of versions received in parts",
        (("self._clock = join(self._clock, stage.upto)", "assert stage"),),
    ),
    Mutation(
        "R7",
        "a process can continue a delta in parts that another one began",
        (("runtime.rng.getrandbits(SESSION_BITS)", "SESSION_BITS"),),
        test="tests.simulation.test_parts.SessionTests"
        ".test_a_delta_ends_with_the_process_that_began_it",
    ),
    Mutation(
        "R8",
        "a push is accepted although versions before it are missing",
        (
            (
                "if vv.get(actor, 0) == counter - 1 and",
                "if vv.get(actor, 0) < counter and",
            ),
        ),
    ),
    Mutation(
        "R9",
        "a tombstone is dropped when it is stable, without a seal (H4)",
        ((_DROPS_SEALS, _DROPS_SEALS.replace("is_seal", "value is None")),),
    ),
    Mutation(
        "R9",
        "no seal is ever written",
        (("seal = seal and self.may_seal", "seal = False"),),
    ),
    Mutation(
        "R9",
        "a seal is written while the clock is ahead of VV (H18)",
        (
            ("return leq(self._clock, self._vv)", "return True"),
            ("past=self._vv)", "past=join(self._vv, self._clock))"),
        ),
    ),
    Mutation(
        "R10",
        "a node below the floor gets an ordinary delta (H11)",
        (("full = not leq(frontier.floor, base)", "full = False"),),
    ),
    Mutation(
        "R10",
        "a full join removes nothing",
        ((_FENCES, _FENCES.replace("if not covers(self.claim, dot)", "if self")),),
    ),
    Mutation(
        "R10",
        "a full join removes versions that its sender has never had",
        ((_FENCES, _FENCES.replace("if not covers(self.claim, dot)", "if not self")),),
    ),
    Mutation(
        "R10",
        "a node does not join the floors of its peers into its own",
        (
            (
                "floor = join(self._floor, floor)\n        if vv",
                "floor = self._floor\n        if vv",
            ),
        ),
    ),
    Mutation(
        "R11",
        "pasts are forgotten without raising the floor",
        (
            (
                "self._floor = join(self._floor, floor)\n            is_sealer",
                "assert floor\n            is_sealer",
            ),
        ),
    ),
    Mutation(
        "R11",
        "a past is forgotten when only the dot of its version is stable",
        (
            (
                "and leq(upto, stable):\n            floor",
                "and version.counter <= stable.get(version.actor, 0):\n"
                "            floor",
            ),
        ),
    ),
    Mutation(
        "R11",
        "a range of pasts is forgotten when only its dots are stable",
        (("is not None and leq(pasts.upto, stable):", "is not None:"),),
    ),
    Mutation(
        "R11",
        "a range of pasts is forgotten without raising the floor",
        (
            ("replica.raise_floor(pasts.upto)", "pass"),
            ("if leq(pasts.upto, meet(self.durable.floor, self._floor)):", "if pasts:"),
        ),
    ),
    Mutation(
        "R12",
        "members that have not reported are ignored",
        (
            (
                "            return EMPTY\n        low",
                "            continue\n        low",
            ),
        ),
    ),
    Mutation(
        "R12",
        "the last writes of removed members are ignored",
        ((_IS_LEAVING, "if False:"),),
    ),
    Mutation(
        "R12",
        "compaction goes on when a removed node knows of its removal",
        ((_IS_LEAVING, "if {*members.leaving(reported_at)} & {*members.unaware()}:"),),
        test="tests.simulation.test_found.FoundTests"
        ".test_removed_node_forgets_its_removal",
    ),
    Mutation(
        "R12",
        "any VV that a peer sends counts as its report (H17)",
        ((_IS_REPORT, "if vectors:"),),
    ),
    Mutation(
        "R12",
        "a report counts although writes that its node dropped are missing",
        (
            (_IS_REPORT, "if self.keeps(vectors.vv):"),
            ("if theirs.whole and replica_set.keeps(vv):", "if replica_set.keeps(vv):"),
        ),
    ),
    Mutation(
        "R12",
        "a proxy reports what it has heard while an older write is not on disk (H20)",
        (("self._clock if self.idle else self.durable.clock", "self._clock"),),
    ),
    Mutation(
        "R13",
        "the delta of a proxy has no base (H5)",
        (
            (_EMPTY_BASE, "base = asker if replica.holds_all else {}"),
            (
                _CLAIMS,
                _CLAIMS.replace("(base,", "(base if replica.holds_all else {},"),
            ),
        ),
        test="tests.test_holes.DeltaTests"
        ".test_h05_a_late_delta_of_a_proxy_has_a_base_too",
    ),
    Mutation(
        "R13",
        "a proxy follows the VVs of its peers, but not their clocks (H7)",
        (("replica.hear_clock(vectors.clock)", "assert vectors"),),
    ),
    Mutation(
        "R13",
        "a write replaces versions that its node has only heard of",
        ((_HERE, "return join(self._vv, self._clock)"),),
    ),
    Mutation(
        "R13",
        "a write replaces missing versions that another client has named",
        (("self.first if leq(past, vv) else self.second", "self.first"),),
    ),
    Mutation(
        "R13",
        "a forwarded write does not replace what the forwarder has",
        (("upto={} if covered else dict(replica.has(request.keys)),", _NONE),),
    ),
    Mutation(
        "R13",
        "GETs that share a message get each other's answers",
        (("zip(gets, answers, strict=True)", "zip(gets, answers[::-1], strict=True)"),),
    ),
    Mutation(
        "R14",
        "the payload of a read names only the winner (H3)",
        (
            (
                _READ_PAYLOAD,
                _READ_PAYLOAD.replace(
                    "*upto",
                    "*(v.upto for v in siblings"
                    " if v is visible(siblings, wall_us=wall_us))",
                ),
            ),
        ),
    ),
    Mutation(
        "R14",
        "the payload for an absent key leaves out the floor (H16)",
        ((_READ_PAYLOAD, _READ_PAYLOAD.replace("self.durable.floor, ", "")),),
    ),
    Mutation(
        "R14",
        "a read does not wait for the writes that its payload names",
        (
            (
                "await self._fetch.for_read(key, payload.vector, request.deadline)",
                "assert payload",
            ),
        ),
    ),
    Mutation(
        "R14",
        "an answer that lacks writes from its payload is not flagged",
        (("_lamport),\n            fresh=fresh,\n", "_lamport),\n"),),
    ),
    Mutation(
        "R15",
        "a node serves before its first delta (H15)",
        ((_LAG, _LAG.replace("LAGGING", "SERVING")),),
    ),
    Mutation(
        "R15",
        "provisional answers are not flagged",
        ((_SERVING, "found"),),
    ),
    Mutation(
        "R15",
        "a demoted node drops writes that other replicas lack",
        (
            (
                "if self._covered() and replica_set.replica.idle:",
                "if members.replicas() and replica_set.replica.idle:",
            ),
        ),
    ),
    Mutation(
        "R15",
        "a successor serves before it has the data of removed members",
        (("if vv is None or not leq(vv, durable)", "if False"),),
    ),
    Mutation(
        "R16",
        "removed members are not told of their removal",
        (("if now >= self._next_unaware:", "if not now:"),),
    ),
    Mutation(
        "R16",
        "members that remove each other leave the view empty",
        (("        if present or not self._entries:\n", "        if True:\n"),),
    ),
    Mutation(
        "R16",
        "of members that remove each other, only the last one stays",
        (("parted = min(twice, default=max(counts))", "parted = max(counts)"),),
    ),
    Mutation(
        "R16",
        "a view change does not increase n",
        (("n = 1 + max((member.n for", "n = max((member.n for"),),
    ),
    Mutation(
        "R16",
        "of two view changes with the same n, each side keeps its own",
        ((_NEWER, "newer = max(self, other, key=lambda member: member.n)"),),
    ),
    Mutation(
        "R16",
        "a node does not adopt K from its peers",
        (
            (
                "register = register.join(count) if mine.entries else count",
                "register = register if mine.entries else count",
            ),
        ),
    ),
    Mutation(
        "R17",
        "different data under equal VVs is not reported",
        (("replica_set.hash_mismatches += 1", "replica_set.hash_mismatches += 0"),),
    ),
    Mutation(
        "R17",
        "the checksum still contains overwritten versions",
        ((_LEAVES_SUM, "            self.visible -= 1\n"),),
    ),
    Mutation(
        "R18",
        "a node ignores the L of its peers (H19)",
        (("if self._lamport < lamport < COUNTER_MAX:", "if not lamport:"),),
    ),
    Mutation(
        "R18",
        "a read does not increase L",
        ((_READ_L, _READ_L.replace(" + 1", "")),),
    ),
    Mutation(
        "R19",
        "a node gossips only with live members (H13)",
        (
            (
                "self._shuffle.draw(members.peers, self.runtime.rng)",
                "self._shuffle.draw(members.peers & members.alive(), self.runtime.rng)",
            ),
            (_DIALS, _DIALS.replace("members.peers", "members.alive()")),
        ),
    ),
    Mutation(
        "R20",
        "payloads leave out retired actors without a marker",
        (("packed[Actor(MARKER + generation)] = 1", "assert generation"),),
    ),
    Mutation(
        "R20",
        "clients get a marker before every member knows it",
        (
            (
                "self.of(peer).retired == head for peer in",
                "self.of(peer) for peer in",
            ),
        ),
        test="tests.simulation.test_deletes.GrowthTests"
        ".test_no_marker_before_all_have_said_that_they_know_it",
    ),
    Mutation(
        "R20",
        "a node only pulls for a marker that it does not know",
        (("if has_marker(missing):", "if has_marker({}):"),),
        test="tests.simulation.test_deletes.GrowthTests"
        ".test_a_read_asks_for_a_marker_that_its_node_does_not_know",
    ),
    Mutation(
        "R20",
        "a node does not read the marker in a payload",
        (("expanded = self.retired.unpack(vector)", "expanded = vector"),),
    ),
    Mutation(
        "R20",
        "an actor is retired while it still writes",
        (
            ("        and actor not in writing\n", ""),
            ("if entries.get(a) != n}", "if a not in entries}"),
        ),
    ),
    Mutation(
        "R21",
        "writes of a batch do not come after each other",
        (("if writes > 1:", "if not writes:"),),
    ),
    Mutation(
        "R21",
        "a write that comes after missing ones shares the batch of its turn",
        (("has_all(request.payload.vector, request.upto)", "has_all()"),),
        "tests.requests.write.test_coalescer.TurnTests.test_a_missing_write_concerns_one_client",
    ),
    Mutation(
        "R21",
        "two writes of one key share the batch of their turn",
        (("if write.key in keys:\n                return False", "assert write"),),
    ),
    Mutation(
        "R21",
        "a push can end within a batch",
        (
            (
                "if version.past.get(version.actor, 0) <= version.counter:",
                "if version:",
            ),
        ),
    ),
    Mutation(
        "R21",
        "a restored sibling comes after its winner",
        (("first.actor: first.counter - 1}", "first.actor: writer.counter}"),),
    ),
    Mutation(
        "R21",
        "a restored sibling has the timestamp of its winner",
        (("max(won.version.ts - place, 0)", "won.version.ts"),),
    ),
    Mutation(
        "R22",
        "a repeated request is executed again",
        (("executed.find(name) if name else None", "executed.find('')"),),
    ),
    Mutation(
        "R22",
        "deltas do not name the requests that made their writes",
        (("executed.between(base, frontier.vv)", "executed.between({}, {})"),),
    ),
    Mutation(
        "R23",
        "a condition is checked against what is on disk",
        (
            (
                "siblings = self.antichains.applied(key)\n        return siblings_etag",
                "siblings = self.antichains.durable(key)\n        return siblings_etag",
            ),
        ),
    ),
    Mutation(
        "R23",
        "every replica decides about conditions",
        (("self.is_first() and self._has_taken_over", "bool(self.place)"),),
    ),
    Mutation(
        "R37",
        "a node serves alone before it has joined",
        (("        if self.joining:\n", "        if False:\n"),),
    ),
    Mutation(
        "R37",
        "a removed node may join",
        (("if members.view.removed(name):", "if not name:"),),
    ),
)
