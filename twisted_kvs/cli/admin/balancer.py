"""
Moves replicas between machines for ``kvs balance``, ``add`` and ``remove``.

``placement`` plans the moves; this module carries them out through the public port of
one machine.  A node without groups counts as a machine with one group.

Invariants: a replica is moved only while all members are alive, and all remaining
replicas of all groups have caught up.  The views are the only state, so an interrupted
command can be repeated.

Rule: G9, placement of replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from twisted_kvs.client import Client, Value
from twisted_kvs.core.errors import BadRequest, KVSError, Unanswered
from twisted_kvs.core.status import SilentGroup, Status, parse_status

from .placement import ReplicaMove, lasting_sites, plan, plan_with_sites, replica_counts

POLL_S = 0.25
SILENCE_S = 5.0
"""
How long the balancer waits for a silent member before it treats the member as dead.
The time that the nodes need to notice the silence comes on top.
"""
COPY_S = 3600.0
"""How long the balancer waits for a new replica to copy the data."""
PROGRESS_S = 5.0


class NotMoved(KVSError):
    """The balancer cannot move replicas now, for example because a member is down."""

    code = "not_moved"


class Balanced(NamedTuple):
    """The result of rebalancing: how many replicas moved, and what each machine has."""

    moved: int
    groups: int
    held: dict[str, int]
    """For each machine, the number of groups of which it is a replica."""

    def __str__(self) -> str:
        counts = " or ".join(map(str, sorted({*self.held.values()})))
        moved = "1 replica" if self.moved == 1 else f"{self.moved} replicas"
        if self.groups == 1:
            replicas = ", ".join(name for name, held in self.held.items() if held)
            return f"moved {moved}; the replicas are {replicas}"
        return f"moved {moved}; each machine holds {counts} of {self.groups} groups"


def read_status(client: Client) -> Status:
    """Return the status of the node or the machine that answers."""
    return parse_status(client.ask("GET", "/kvs/status"))


def update_view(
    client: Client,
    kind: str,
    node: str,
    group: int | None = None,
    *,
    force: bool = False,
) -> dict[str, Value]:
    """
    Add a member, remove it or put it last in the view of one group, or of all groups.

    :param force: whether a removal does not wait until the node's data is copied.
    """
    group_query = "" if group is None else f"&group={group}"
    path = f"/kv-store/update_view?type={kind}{group_query}{'&force=true' * force}"
    try:
        return client.ask("PUT", path, {"ip_port": node})
    except Unanswered as error:
        # Replace the client's advice to read the key: this request has no key.
        cause = str(error).partition(": ")[2]
        raise Unanswered(
            f"the view may or may not have changed: {cause}; repeat the command"
        ) from None


@dataclass(eq=False, repr=False)
class Balancer:
    """Evens out the replicas of groups over machines, one move at a time."""

    client: Client
    _: KW_ONLY
    now: Callable[[], float]
    sleep: Callable[[float], object]
    announce: Callable[[str], object]
    """Prints a line of progress for the operator."""

    def balance(self, leaving: str | None = None) -> Balanced:
        """
        Move replicas until all machines hold about equally many, and all have caught
        up.

        :param leaving: a machine that is to hand over all its replicas, if K other
            machines remain.
        :raises KVSError: if replicas cannot be moved now.
        """
        groups = self._wait_until_safe(leaving)
        moves = _plan(groups, leaving)
        k, sites = groups[0].replica_count, lasting_sites(groups[0].site_of, leaving)
        expected = [{*one.replicas[:k]} for one in groups]
        for number, move in enumerate(moves, 1):
            title = f"move {number} of {len(moves)}: group {move.group}"
            title = title if len(groups) > 1 else "moving the replica"
            self.announce(f"{title} from {move.old} to {move.new}")
            group = groups[move.group]
            for name in move.members_to_put_last(group.view, k, sites):
                update_view(self.client, "last", name, group.group)
            expected[move.group] = {*move.after(group.view, k, sites)[:k]}
            groups = self._wait_until_safe(leaving)
            if [{*one.replicas[:k]} for one in groups] != expected:
                raise NotMoved("another command has changed the replicas meanwhile")
        staying = {*groups[0].view} - {leaving or ""}
        replicas = [one.replicas for one in groups]
        return Balanced(len(moves), len(groups), replica_counts(replicas, staying))

    def can_hand_over(self, name: str) -> bool:
        """
        Whether a machine that is to be removed can hand over its data first.

        It must be a member of all groups, and still answer.  A machine that has just
        died is still believed alive, so this waits for a new message from it.

        :raises BadRequest: if the machine that the client asks is no member, and so
            might not hear from a running machine.
        :raises NotMoved: if the machine is silent, and may have the last copy of data.
        """
        began = self.now()
        while True:
            waited_s = self.now() - began
            groups = [one for one in self._read_groups() if isinstance(one, Status)]
            with_it = [one for one in groups if name in one.view]
            if not with_it:
                return False
            _check_member(groups)
            if all(_has_heard(one, name, within_s=waited_s) for one in with_it):
                return with_it == groups
            if waited_s >= SILENCE_S:
                _check_dispensable(with_it, name)
                self.announce(f"{name} does not answer, so it hands nothing over")
                return False
            self.sleep(POLL_S)

    def wait_for_member(self, name: str) -> Status:
        """
        Wait until a new member is alive, and its site is known; return the status.

        :raises NotMoved: if it is not alive after ``SILENCE_S``.
        """
        began = self.now()
        while True:
            status = read_status(self.client)
            is_known = name in status.site_of or not status.sites
            is_alive, is_late = name in status.alive, self.now() - began >= SILENCE_S
            if is_alive and (is_known or is_late):
                return status
            if is_late:
                raise NotMoved(f"the member {name} does not answer; start it")
            self.sleep(POLL_S)

    def _read_groups(self) -> list[Status | SilentGroup]:
        status = read_status(self.client)
        return list(status.groups or [status])

    def _wait_until_safe(self, leaving: str | None) -> list[Status]:
        """Wait until a replica may safely be moved; return the status of each group."""
        began = unblocked_at = printed_at = self.now()
        while True:
            statuses, now = self._read_groups(), self.now()
            groups = [one for one in statuses if isinstance(one, Status)]
            obstacle, lag_text = _why_unsafe(statuses), _describe_lag(groups, leaving)
            is_ready = groups == statuses and not lag_text
            if leaving and is_ready and _is_idle(groups, leaving):
                # Nothing has to move, so a silent member does not matter.
                return groups
            if obstacle:
                if now - unblocked_at >= SILENCE_S:
                    raise NotMoved(obstacle)
            elif lag_text:
                unblocked_at, message = now, f"{lag_text} after {now - began:.0f} s"
                if now - began >= COPY_S:
                    raise NotMoved(f"{message}; see its log")
                if now - printed_at >= PROGRESS_S:
                    printed_at = now
                    self.announce(message)
            else:
                return groups
            self.sleep(POLL_S)


def _why_unsafe(groups: Sequence[Status | SilentGroup]) -> str | None:
    """
    Return why no replica may be moved now, with advice; None if a move is safe.

    :raises BadRequest: if the machine that answers is no member.
    """
    configurations = []
    for group in groups:
        if isinstance(group, SilentGroup):
            return f"the status of group {group.group} is unknown: {group.error}"
        _check_member([group])
        for name in group.view:
            if count := group.other_group_counts.get(name):
                return f"{name} has KVS_GROUPS={count}, not {len(groups)}; change that"
            if name not in group.alive:
                return f"the member {name} does not answer; start it, or remove it"
        configurations.append(({*group.view}, group.replica_count))
    for members, k in configurations:
        first_members, first_k = configurations[0]
        if differing := members ^ first_members:
            name = min(differing)
            return f"{name} is a member of only some groups; add it, or remove it"
        if k != first_k:
            return "the groups have different values of K; restart a machine with K"
    sites = [one.site_of for one in groups if isinstance(one, Status)]
    if any(one != sites[0] for one in sites):
        return "the groups do not agree on the sites yet; wait a moment"
    return None


def _check_member(groups: Sequence[Status]) -> None:
    for group in groups:
        if group.removed or group.joining:
            raise BadRequest(f"{group.name} is not a member; ask one with --node")


def _plan(groups: Sequence[Status], leaving: str | None) -> list[ReplicaMove]:
    views, k = [one.view for one in groups], groups[0].replica_count
    if sites := lasting_sites(groups[0].site_of, leaving):
        return list(plan_with_sites(views, k, sites, leaving))
    return plan(views, k, leaving)


def _is_idle(groups: Sequence[Status], name: str) -> bool:
    """
    Whether a member has no replica to hand over, and no other replica has to move.

    The views of all groups must also have the same members.
    """
    is_replica = any(name in one.replicas for one in groups)
    has_same_members = all({*one.view} == {*groups[0].view} for one in groups)
    return has_same_members and not is_replica and not _plan(groups, name)


def _has_heard(group: Status, name: str, *, within_s: float) -> bool:
    """Whether a member is the node that answers, or was heard within ``within_s``."""
    if name not in group.peers:
        return name == group.name
    ago_s = group.peers[name].heard_s_ago
    return ago_s is not None and ago_s <= within_s


def _check_dispensable(groups: Sequence[Status], name: str) -> None:
    """Raise ``NotMoved`` if a silent member may have the last copy of some data."""
    for group in groups:
        others = [group.member(one) for one in group.replicas if one != name]
        if not any(one.standing == "serving" for one in others):
            risk = "no other replica has caught up"
        elif name in group.peers and (count := group.peers[name].only_copies):
            risk = f"no other replica has {count} of its writes"
        else:
            continue
        raise NotMoved(
            f"{name} was not removed: it does not answer, and {risk}; start it and run "
            "this command again, or give its data up with --force"
        )


def _describe_lag(groups: Sequence[Status], leaving: str | None) -> str | None:
    """
    Return a message that names a replica that has not caught up, or None.

    The ``leaving`` machine is ignored, since it may never catch up.
    """
    for status in groups:
        for name in status.replicas:
            if name != leaving and status.member(name).standing != "serving":
                group = "" if status.group is None else f" with group {status.group}"
                return f"{name} has not caught up{group}"
    return None
