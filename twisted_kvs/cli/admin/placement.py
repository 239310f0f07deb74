"""
Plans replica moves, so that all machines hold about equally many groups.

A group's replicas are the first K members of its view, and a view is changed only by
putting one member last.  A site without any of the first K members has an extra
replica: its first member.  A move to that member only drops the old replica, since the
member has the data.

Invariants: no I/O.  A move replaces one replica of one group by one proxy.  A plan for
several groups depends on which machines are replicas, not on the order of the proxies,
so a command that is repeated continues with the same moves.

Rules: R39, sites; G9, placement of replicas.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import product
from operator import sub
from typing import NamedTuple


class ReplicaMove(NamedTuple):
    """The move of one replica of a group from one machine to another."""

    group: int
    old: str
    new: str

    def members_to_put_last(
        self, view: Sequence[str], k: int, sites: Mapping[str, str]
    ) -> list[str]:
        """
        Return the members to put at the end of the view, in order, for this move.

        These are the proxies ahead of the new replica, and then the old replica.  Only
        that last change alters which members are replicas.
        """
        current, before = replicas_of(view, k, sites), view[: view.index(self.new)]
        return [*(name for name in before if name not in current), self.old]

    def after(self, view: Sequence[str], k: int, sites: Mapping[str, str]) -> list[str]:
        """Return the view after this move."""
        last = self.members_to_put_last(view, k, sites)
        return [*(name for name in view if name not in last), *last]


def replica_counts(
    replicas: Sequence[Collection[str]], names: Iterable[str]
) -> dict[str, int]:
    """Return how many replicas each machine has."""
    return {name: sum(name in group for group in replicas) for name in sorted(names)}


def plan(
    views: Sequence[Sequence[str]], k: int, leaving: str | None = None
) -> list[ReplicaMove]:
    """
    Return replica moves after which machines differ by at most one replica.

    :param views: the view of each group; all have the same members.
    :param leaving: a machine that is to hand over its replicas, if K other machines
        remain.
    """
    replicas, staying = [{*view[:k]} for view in views], {*views[0]} - {leaving or ""}
    moves: list[ReplicaMove] = []
    while len(staying) >= k:
        load = replica_counts(replicas, staying)
        fullest = max(load, key=load.__getitem__)
        old = (
            leaving if leaving and any(leaving in one for one in replicas) else fullest
        )
        # A machine with fewer groups than ``old`` always lacks one of the groups of
        # ``old``, so an uneven load always leaves a move.
        choices = [
            (load[new], new, group)
            for group, current in enumerate(replicas)
            if old in current
            for new in staying - current
            if old == leaving or load[new] < load[old] - 1
        ]
        if not choices:
            break
        _, new, group = min(choices)
        if len(views) == 1:
            # Choose the proxy that would also take over if the replica died.
            new = views[0][k]
        replicas[group] ^= {old, new}
        moves.append(ReplicaMove(group, old, new))
    return moves


def replicas_of(view: Sequence[str], k: int, sites: Mapping[str, str]) -> set[str]:
    """
    Return the replicas of a group while all its members are alive: the first K
    members of the view, and the first member of each site.

    :param sites: the site of each member that has one.
    """
    firsts = {sites[name]: name for name in reversed(view) if name in sites}
    return {*view[:k], *firsts.values()}


def lasting_sites(sites: Mapping[str, str], leaving: str | None) -> dict[str, str]:
    """
    Return the site of each member, without a site whose last machine leaves.

    That machine stays an extra replica until it is removed, so plans ignore its site.
    """
    lasting = {site for name, site in sites.items() if name != leaving}
    return {name: site for name, site in sites.items() if site in lasting}


def plan_with_sites(
    views: Sequence[Sequence[str]],
    k: int,
    sites: Mapping[str, str],
    leaving: str | None = None,
) -> Iterator[ReplicaMove]:
    """
    Yield replica moves that spread each group evenly over the sites, and, as far as
    that allows, the groups over the machines.

    :param sites: the site of each member that has one; see ``lasting_sites``.
    :param leaving: a machine that is to hand over its replicas, if K other machines
        remain.
    """
    views = list(views)

    def cost(current: set[str], others: Mapping[str, int]) -> tuple[int, ...]:
        crowding = sum(n * n for n in Counter(map(sites.get, current)).values())
        return leaving in current, crowding, sum(others[name] for name in current)

    while True:
        replicas, choices = [replicas_of(view, k, sites) for view in views], []
        for group, (view, current) in enumerate(zip(views, replicas, strict=True)):
            others = replica_counts(replicas[:group] + replicas[group + 1 :], view)
            old_cost = cost(current, others)
            for old, new in product(current, view[k:]):
                move, goal = ReplicaMove(group, old, new), current - {old} | {new}
                new_cost = cost(goal, others)
                if (
                    new_cost < old_cost
                    and replicas_of(move.after(view, k, sites), k, sites) == goal
                ):
                    # Of equally good moves, prefer to keep the oldest replicas.
                    change = tuple(map(sub, new_cost, old_cost))
                    choices.append((change, -view.index(old), move))
        if not choices:
            return
        *_, move = min(choices)
        views[move.group] = move.after(views[move.group], k, sites)
        yield move
