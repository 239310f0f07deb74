"""
Plans replica moves, so that all machines hold about equally many groups (G9).

A group is a shard.  Its replicas are the first K members of its membership view, and a
view is changed only by putting one member last.

Invariants: no I/O.  A move replaces one replica of one group by one proxy.  A plan for
several groups depends on which machines are replicas, not on the order of the proxies,
so a command that is repeated continues with the same moves.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple


class ReplicaMove(NamedTuple):
    """The move of one replica of a group (shard) from one machine to another."""

    group: int
    old: str
    new: str

    def steps(self, view: Sequence[str], k: int) -> list[str]:
        """
        Return the members to put at the end of the view, in order, for this move.

        Only the last of these changes alters which members are replicas.
        """
        return [*view[k : view.index(self.new)], self.old]


def loads(replicas: Sequence[Collection[str]], names: Iterable[str]) -> dict[str, int]:
    """Return, for each machine, of how many groups (shards) it is a replica."""
    return {name: sum(name in group for group in replicas) for name in sorted(names)}


def plan(
    views: Sequence[Sequence[str]], k: int, leaving: str | None = None
) -> list[ReplicaMove]:
    """
    Return replica moves after which machines differ by at most one replica.

    :param views: the ordered members of each group (shard); all have the same members.
    :param leaving: a machine that is to hold no replica, if K others are left.
    """
    replicas, staying = [{*view[:k]} for view in views], {*views[0]} - {leaving or ""}
    moves: list[ReplicaMove] = []
    while len(staying) >= k:
        load = loads(replicas, staying)
        fullest = max(load, key=load.__getitem__)
        old = (
            leaving if leaving and any(leaving in one for one in replicas) else fullest
        )
        # A machine that has fewer groups than another lacks one of that one's groups.
        choices = [
            (load[new], new, group)
            for group, held in enumerate(replicas)
            if old in held
            for new in staying - held
            if old == leaving or load[new] < load[old] - 1
        ]
        if not choices:
            break
        _, new, group = min(choices)
        if len(views) == 1:
            # The proxy that would also take over if the replica died.
            new = views[0][k]
        replicas[group] ^= {old, new}
        moves.append(ReplicaMove(group, old, new))
    return moves
