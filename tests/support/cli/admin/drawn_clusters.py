"""Draws clusters whose replicas are to be placed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from hypothesis import strategies as st

from twisted_kvs.cli.admin.placement import ReplicaMove, plan
from twisted_kvs.slots import COUNTS


class Placed(NamedTuple):
    """A cluster, and the machine that leaves it."""

    views: Sequence[Sequence[str]]
    k: int
    leaving: str | None

    @property
    def staying(self) -> set[str]:
        return {name for name in self.views[0] if name != self.leaving}

    @property
    def replicas(self) -> list[set[str]]:
        return [{*view[: self.k]} for view in self.views]

    def put_last(self, group: int, name: str) -> Placed:
        views = list(self.views)
        views[group] = [*(other for other in views[group] if other != name), name]
        return self._replace(views=views)

    def steps(self) -> list[tuple[ReplicaMove, Placed]]:
        """Return the cluster after each change of a view, with its move."""
        found, now = [], self
        for move in plan(*self):
            for name in move.members_to_put_last(now.views[move.group], self.k, {}):
                now = now.put_last(move.group, name)
                found.append((move, now))
        return found


@st.composite
def clusters(draw: st.DrawFn) -> Placed:
    """Draw any views of up to 16 machines."""
    names = [f"m{n}" for n in range(draw(st.integers(1, 16)))]
    groups = draw(st.sampled_from(COUNTS))
    orders = st.just(names) | st.permutations(names)
    views = [draw(orders) for _ in range(groups)]
    return Placed(
        views, draw(st.integers(1, 5)), draw(st.none() | st.sampled_from(names))
    )
