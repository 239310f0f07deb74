"""Ways to break the rules of membership and groups."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R15",
        "provisional answers are not flagged",
        "msgspec.structs.replace(result, fresh=False)",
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
        "a restarted node is ready while its peers have its old address",
        "or self.operators.first_contact.check()",
        "",
        History("restart_at_new_address node=n1 dns_ms=6000"),
    ),
    Mutation(
        "R16",
        "a removal is answered before another replica has the data",
        'keeps_data = kind == "remove" and not force',
        "keeps_data = False",
        History("put node=n0; remove_replicas at_once=True force=False"),
    ),
    Mutation(
        "R16",
        "a removed node stops before another replica has the data",
        "obstacle = await self._wait_for_heir(members.me, own, self._may_find_heir)",
        "obstacle = None",
        History("put node=n0; remove_replicas at_once=True force=True"),
    ),
    Mutation(
        "R16",
        "removed members are not told of their removal",
        "if now >= self._next_removed_at:",
        "if not now:",
        History(
            "partition members=n0,n1; view at=n0 target=n2; "
            "view at=n0 target=n3; view at=n2 target=n0; view at=n2 target=n1; "
            "advance milliseconds=5000"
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
        "newer = max(self, other, key=lambda member: (member.n, not member.present))",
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
        "R29",
        "a protocol version is used as soon as all live members speak it",
        "for name in members.peers]",
        "for name in members.alive() - {members.me}]",
        "tests.slow.cluster.test_updates.UpdateTests.test_a_dead_member_counts",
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
    Mutation(
        "G2",
        "all groups have the same keys for messages",
        '_derive(secret, b"peer") for secret in roots',
        '_derive(secret, b"peer") for secret in self._secrets',
        "tests.unit.groups.test_layout.LayoutTests.test_stores",
    ),
    Mutation(
        "G5",
        "a machine that has not split accepts a finer payload",
        "        if label >= 2 * groups:\n",
        "        if label >= 2 * groups:\n"
        "            return list(range(groups))\n"
        "        if not groups:\n",
        "tests.slow.groups.test_parts.CheckpointTests.test_split",
    ),
    Mutation(
        "G8",
        "a split does not copy the floor",
        "make_record(state, self._count.tally(whole))",
        "make_record(msgspec.structs.replace(state, floor={}), "
        "self._count.tally(whole))",
        History(
            "put node=n0; delete_and_compact; advance milliseconds=5000; "
            "split_all node=n0 groups=2 gap_ms=0; advance milliseconds=700"
        ),
    ),
)
