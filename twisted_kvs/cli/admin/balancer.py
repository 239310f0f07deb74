"""
Carries out the moves of ``placement``, through the public port of one machine (G9).

A node without groups counts as a machine with one group.

Invariants: a replica is moved only while all members are alive and all staying replicas
of all groups serve.  Nothing is kept but the views, so a command can be repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from twisted_kvs.client import Client, Value
from twisted_kvs.core.errors import BadRequest, KVSError, Unanswered

from .placement import ReplicaMove, loads, plan
from .status_table import NodeStatus, SilentGroup, parse_groups, parse_node

POLL_S = 0.25
PATIENCE_S = 5.0
"""A member that is silent for so long, beyond the time to notice it, counts as dead."""
COPY_S = 3600.0
"""The longest wait for a new replica."""
REPORT_S = 5.0
_NO_COPY = (
    "; no live replica has caught up, so keys may be missing until you start it and "
    "add it again"
)


class NotMoved(KVSError):
    """Replicas cannot be moved now."""

    code = "not_moved"


class Balanced(NamedTuple):
    """The result of a command."""

    moved: int
    groups: int
    held: dict[str, int]
    """Of how many groups each machine is a replica."""

    def __str__(self) -> str:
        counts = " or ".join(map(str, sorted({*self.held.values()})))
        moved = "1 replica" if self.moved == 1 else f"{self.moved} replicas"
        return f"moved {moved}; each machine holds {counts} of {self.groups} groups"


def update_view(
    client: Client, kind: str, node: str, group: int | None = None
) -> dict[str, Value]:
    """Change the view of one group, or of all; return the answer."""
    only = "" if group is None else f"&group={group}"
    path = f"/kv-store/update_view?type={kind}{only}"
    try:
        return client.ask("PUT", path, {"ip_port": node})
    except Unanswered as error:
        # The client's own advice is to read a key.
        cause = str(error).partition(": ")[2]
        raise Unanswered(
            f"the view may or may not have changed: {cause}; repeat the command"
        ) from None


@dataclass(eq=False, repr=False)
class Balancer:
    """Moves replicas, one after the other."""

    client: Client
    _: KW_ONLY
    now: Callable[[], float]
    sleep: Callable[[float], object]
    say: Callable[[str], object]
    """Shows a line of progress."""

    def balance(self, leaving: str | None = None) -> Balanced:
        """
        Move replicas until all machines hold about the same, and all replicas serve.

        :param leaving: a machine that is to hold nothing, if K others are left.
        :raises KVSError: if that is not possible now.
        """
        groups = self._settled(leaving)
        moves = _plan(groups, leaving)
        replicas = [{*one.replicas} for one in groups]
        for number, move in enumerate(moves, 1):
            what = f"move {number} of {len(moves)}: group {move.group}"
            what = what if len(groups) > 1 else "moving the replica"
            self.say(f"{what} from {move.old} to {move.new}")
            self._move(move, groups[move.group])
            replicas[move.group] ^= {move.old, move.new}
            groups = self._settled(leaving)
            if [{*one.replicas} for one in groups] != replicas:
                raise NotMoved("another command has changed the replicas meanwhile")
        staying = {*groups[0].view} - {leaving or ""}
        return Balanced(len(moves), len(groups), loads(replicas, staying))

    def can_hand_over(self, name: str) -> bool:
        """
        Return whether a machine is a member of all groups, and still answers.

        One that has just died is believed alive, so it must be heard again.

        :raises BadRequest: if the machine that answers is no member: it may not hear
            one that is alive.
        """
        began = self.now()
        while True:
            waited_s = self.now() - began
            groups = [one for one in self._look() if isinstance(one, NodeStatus)]
            if not all(name in one.view for one in groups):
                return False
            _check_member(groups)
            if all(one.has_heard(name, within_s=waited_s) for one in groups):
                return True
            if waited_s >= PATIENCE_S:
                risk = "" if all(map(_is_served, groups)) else _NO_COPY
                self.say(f"{name} does not answer, so it hands nothing over{risk}")
                return False
            self.sleep(POLL_S)

    def _move(self, move: ReplicaMove, group: NodeStatus) -> None:
        for name in move.steps(group.view, group.replica_count):
            update_view(self.client, "last", name, group.group)

    def _look(self) -> list[NodeStatus | SilentGroup]:
        status = self.client.ask("GET", "/kvs/status")
        return parse_groups(status) or [parse_node(status)]

    def _settled(self, leaving: str | None) -> list[NodeStatus]:
        """Wait until nothing stands against a move; return the groups then."""
        began = calm_at = said_at = self.now()
        while True:
            found, now = self._look(), self.now()
            groups = [one for one in found if isinstance(one, NodeStatus)]
            obstacle, lagging = _obstacle(found), _lagging(groups, leaving)
            if (
                leaving
                and groups == found
                and not lagging
                and _is_idle(groups, leaving)
            ):
                # Nothing has to move, so a silent member does not matter.
                return groups
            if obstacle:
                if now - calm_at >= PATIENCE_S:
                    raise NotMoved(obstacle)
            elif lagging:
                calm_at, waiting = now, f"{lagging} after {now - began:.0f} s"
                if now - began >= COPY_S:
                    raise NotMoved(f"{waiting}; see its log")
                if now - said_at >= REPORT_S:
                    said_at = now
                    self.say(waiting)
            else:
                return groups
            self.sleep(POLL_S)


def _obstacle(groups: Sequence[NodeStatus | SilentGroup]) -> str | None:
    """
    Return why no replica may be moved, and what to do; None if one may.

    :raises BadRequest: if the machine that answers is no member.
    """
    shapes = []
    for one in groups:
        if isinstance(one, SilentGroup):
            return f"the status of group {one.group} is unknown: {one.error}"
        _check_member([one])
        for name in one.view:
            if count := one.other_group_counts.get(name):
                return f"{name} has KVS_GROUPS={count}, not {len(groups)}; change that"
            if name not in one.alive:
                return f"the member {name} does not answer; start it, or remove it"
        shapes.append(({*one.view}, one.replica_count))
    for members, k in shapes:
        if odd := members ^ shapes[0][0]:
            return f"{min(odd)} is a member of only some groups; add it, or remove it"
        if k != shapes[0][1]:
            return "the groups have different values of K; restart a machine with K"
    return None


def _check_member(groups: Sequence[NodeStatus]) -> None:
    for one in groups:
        if one.removed or one.joining:
            raise BadRequest(f"{one.name} is not a member; ask one with --node")


def _plan(groups: Sequence[NodeStatus], leaving: str | None) -> list[ReplicaMove]:
    return plan([one.view for one in groups], groups[0].replica_count, leaving)


def _is_idle(groups: Sequence[NodeStatus], name: str) -> bool:
    """Return whether a member is a replica of no group, and no move is planned."""
    holds = any(name in one.replicas for one in groups)
    same_members = all({*one.view} == {*groups[0].view} for one in groups)
    return same_members and not holds and not _plan(groups, name)


def _is_served(group: NodeStatus) -> bool:
    return any(group.standing_of(name) == "serving" for name in group.replicas)


def _lagging(groups: Sequence[NodeStatus], leaving: str | None) -> str | None:
    """Return which replica does not serve; one that leaves may never catch up."""
    for one in groups:
        for name in one.replicas:
            if name != leaving and one.standing_of(name) != "serving":
                group = "" if one.group is None else f" with group {one.group}"
                return f"{name} has not caught up{group}"
    return None
