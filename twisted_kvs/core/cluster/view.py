"""
The view: lets nodes agree on the members and their order without a vote.

An operator may add or remove a node at any member, also in a partition, and nodes
compare their views in gossip.  Take a cluster of A, B and C.  The operator removes A.
Later A restarts with its old option ``VIEW=A,B,C``, and talks to B.

If views were lists of names, B could not tell a removed node from a new one.  The union
of both lists would make A a member again, and as the first member a replica, with old
data.  Taking the newer list is not enough either: if both sides of a partition have
changed the view, the change of one side would be lost.

So the view is a CRDT.  It keeps an entry for every name, also after its removal, and
each entry has the number ``n`` of its last change.  ``n`` is a Lamport counter over the
whole view: a change that was made with knowledge of another one wins over it.
``View.join`` keeps the entry with the greater ``n`` for each name, and at a tie the
removal.  So A learns that it is out.  If it is added again, it comes last and displaces
no replica.  ``View`` shows the entries of this case.

Invariant: joining views is commutative, associative and idempotent.  So nodes that have
exchanged their views agree on members, order, numbers and roles, whichever nodes were
added and removed on whichever side of a partition.

``ViewChanges`` calls ``change`` and ``put_last`` for an operator's request, and
``join`` for each view that a peer sends.  ``Members`` takes the roles from
``replicas``.

``test_a_removed_node_that_comes_with_its_old_view_learns_that_it_is_out`` in
``core/cluster/test_view.py`` plays the case.  All cases:
``docs/internals/protocol/membership.md``.

Rules: R15, roles; R16, view; R29, protocol version; R48, ordered keys and ids.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from typing import Annotated

import msgspec

from twisted_kvs.core.causality import COUNTER_MAX, Name
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, Protocol
from twisted_kvs.core.formats.wire import Natural
from twisted_kvs.core.names import is_name, name_order

ID_STEP = 1000
"""
The distance between the ids that one member returns for a counter of ``KVS_ID_KEYS``.
Each member has its own remainder, so the sides of a partition return different ids.
Lua prints numbers in full only below 10^14, so a greater distance would leave too few
ids.
"""


class Member(msgspec.Struct, frozen=True, array_like=True):
    """One node's entry in the view: whether it is a member, and since which change."""

    n: Natural
    """The view's Lamport counter when the node was last added, moved or removed.  In a
    merge the greater counter wins; at a tie the removal wins."""
    present: bool
    """Whether the node is a member; False after its removal."""
    first: tuple[Natural, Natural]
    """The view's Lamport counter when the node was first added, and its index among the
    nodes added then.  Decides the node's number; in a merge the smaller pair wins."""

    def join(self, other: Member) -> Member:
        """Keep the newer membership state and the older first addition."""
        newer = max(self, other, key=lambda member: (member.n, not member.present))
        return Member(newer.n, newer.present, min(self.first, other.first))


class View:
    """
    The members as one node knows them; immutable, and compared by its entries.

    A name is never forgotten: removed ones stay known, with their number.  A removal
    raises ``n`` and clears ``present``.  ``first`` stays, and says that A was at index
    0 of change 1::

        >>> old = View.start(["A", "B", "C"])
        >>> old.entries["A"]
        Member(n=1, present=True, first=(1, 0))
        >>> new = old.change("A", present=False)
        >>> new.entries["A"]
        Member(n=2, present=False, first=(1, 0))
        >>> old.join(new).order
        ('B', 'C')
        >>> back = new.change("A", present=True)
        >>> back.order, back.numbers["A"]
        (('B', 'C', 'A'), 0)
    """

    def __init__(self, entries: Mapping[Name, Member] | None = None) -> None:
        """A node that runs alone has no entries."""
        given = entries or {}
        # Sorted, so that equal views are encoded and hashed equally.
        self._entries = {name: given[name] for name in sorted(given)}

    @classmethod
    def start(cls, names: Sequence[Name]) -> View:
        """
        Return the initial view of a new cluster, with its nodes numbered in this order.

        :param names: all different.
        """
        assert len(set(names)) == len(names)
        return cls({name: Member(1, True, (1, i)) for i, name in enumerate(names)})

    @property
    def entries(self) -> dict[Name, Member]:
        """
        The entry of every node ever in the view, sorted by name; not to be changed.
        """
        return self._entries

    @cached_property
    def members(self) -> frozenset[Name]:
        """
        The names of the current members.

        The sides of a partition can remove each other's nodes until none is left.  Then
        the nodes that were removed since the partition began still count as members; if
        the counters show no partition, the node that was removed last counts as one.
        """
        present = frozenset(name for name, x in self._entries.items() if x.present)
        if present or not self._entries:
            return present
        # Both sides have counted on from the same n, so the lowest n that occurs twice
        # shows when they parted.
        counts = Counter(member.n for member in self._entries.values())
        repeated = (n for n, count in counts.items() if count > 1)
        parted_n = min(repeated, default=max(counts))
        return frozenset(name for name, x in self._entries.items() if x.n >= parted_n)

    @cached_property
    def order(self) -> tuple[Name, ...]:
        """
        The members, in the order in which they were added or put last.

        New and returning members come last, so they displace no replica.
        """
        entries = self._entries
        return tuple(
            sorted(
                self.members,
                key=lambda x: (entries[x].n, entries[x].first, name_order(x)),
            )
        )

    @cached_property
    def numbers(self) -> Mapping[Name, int]:
        """
        The number of every known name: 0, 1, 2 ... in the order of first additions.

        A name keeps its number when it is removed and when it returns.  Numbers can
        shift only if two sides of a partition have added different nodes.
        """
        entries = self._entries
        names = sorted(entries, key=lambda x: (entries[x].first, name_order(x)))
        return {name: number for number, name in enumerate(names)}

    def id_offset(self, name: Name) -> int:
        """Return the remainder by ``ID_STEP`` of all ids that a node returns."""
        offset = self._id_offsets.get(name)
        return _free_offset(name, ()) if offset is None else offset

    @cached_property
    def _id_offsets(self) -> Mapping[Name, int]:
        # The offsets are hashes of the names.  The nodes' numbers would collide: both
        # sides of a partition give their new nodes the same numbers.
        offsets: dict[Name, int] = {}
        used: set[int] = set()
        for name in self.numbers:
            if len(used) == ID_STEP:
                used = {offsets[n] for n in self.members if n in offsets}
            offsets[name] = _free_offset(name, used)
            used.add(offsets[name])
        return offsets

    def knows(self, name: Name) -> bool:
        return name in self._entries

    def removed(self, name: Name) -> bool:
        return name in self._entries and name not in self.members

    def shares_name(self, other: View) -> bool:
        """Return whether two views have a node in common, even a removed one."""
        return not self._entries.keys().isdisjoint(other._entries)

    def change(self, name: Name, *, present: bool) -> View:
        """
        Return a view with one name added or removed.

        :returns: this object itself if that changes nothing.  A name never seen counts
            as removed.  The last member cannot be removed.
        """
        if (name in self.members) == present or self.members == {name}:
            return self
        return self._with(name, present=present)

    def put_last(self, name: Name) -> View:
        """
        Return a view with a member at the end of the order.

        It counts as one change, so it loses against a removal of that member that was
        made from the same view.

        :returns: this object itself if the member is the last one already.
        """
        assert name in self.members
        return self if self.order[-1] == name else self._with(name, present=True)

    def _with(self, name: Name, *, present: bool) -> View:
        n = 1 + max((member.n for member in self._entries.values()), default=0)
        entries = dict(self._entries)
        for member in self.order:
            if not entries[member].present:
                # A removed name that still counted as a member becomes an ordinary one
                # again.
                entries[member] = Member(n, True, entries[member].first)
                n += 1
        first = entries[name].first if name in entries else (n, 0)
        entries[name] = Member(n, present, first)
        return View(entries)

    def join(self, other: View) -> View:
        """
        Return this view merged with another node's.

        :returns: this object itself if the other view says nothing new.
        """
        entries = dict(self._entries)
        for name, theirs in other._entries.items():
            mine = entries.get(name)
            entries[name] = theirs if mine is None else mine.join(theirs)
        return self if entries == self._entries else View(entries)

    def replicas(self, k: int, alive: Collection[Name]) -> tuple[Name, ...]:
        """
        Return the replicas: the first ``k`` live members, in view order.

        :param k: number of replicas wanted, > 0; the result is shorter if fewer are
            alive.
        :param alive: nodes believed alive; those that are not members are ignored.
        """
        assert k > 0
        return tuple(name for name in self.order if name in alive)[:k]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, View):
            return NotImplemented
        return self._entries == other._entries

    def __hash__(self) -> int:
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return hash(frozenset(self._entries.items()))

    def __bool__(self) -> bool:
        """
        Return whether any name was ever in the view: False for a node without a view.
        """
        return bool(self._entries)

    def __repr__(self) -> str:
        return f"View({self._entries!r})"


def _free_offset(name: Name, used: Collection[int]) -> int:
    """Return the hash of a name as an offset, or the next offset that is not used."""
    first = int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest())
    offsets = ((first + more) % ID_STEP for more in range(ID_STEP))
    return next((one for one in offsets if one not in used), first % ID_STEP)


class ReplicaCount(msgspec.Struct, frozen=True, array_like=True):
    """
    The replication factor K as a last-writer-wins register: the greater ``n`` wins,
    then the greater K.
    """

    n: Natural
    """Goes up each time a node is started with another K than at its last start."""
    k: Annotated[int, msgspec.Meta(ge=1, le=COUNTER_MAX)]
    """Number of replicas wanted."""

    @classmethod
    def given(cls, k: int | None) -> ReplicaCount:
        """
        Return the replication factor of a node that starts with an empty store.

        :param k: K as the operator set it; None if it was not set.  Any other register
            then wins over the result.
        """
        return REPLICA_COUNT_DEFAULT if k is None else cls(1, k)

    def join(self, other: ReplicaCount) -> ReplicaCount:
        """Return the register that wins."""
        return max(self, other, key=lambda count: (count.n, count.k))

    def restarted_with(self, k: int) -> ReplicaCount:
        """Return a register that wins over this one, after a restart with ``k`` > 0."""
        assert k > 0
        return ReplicaCount(self.n + 1, k)


REPLICA_COUNT_DEFAULT = ReplicaCount(0, 3)
"""K if the operator has set none; any ``ReplicaCount(1, K)`` wins over it."""


class ViewRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What a node stores of its membership, apart from the data that it replicates."""

    entries: dict[Name, Member] = {}
    replica_count: ReplicaCount = REPLICA_COUNT_DEFAULT
    started_with_k: int | None = None
    """K as the operator set it at the last start; None if it was not set."""
    protocol: Protocol = PROTOCOL_MIN
    """The protocol version that all members have agreed on; it only grows."""
    assumed: int = 0
    """The protocol version that this node assumes until the members agree on one: the
    newest version of the program that created the store, or that last ran it without a
    view.  0 once the node has heard of a member that uses an older version."""
    after_move: bool = False
    """Whether members were moved, or K was raised, while this node had not caught up,
    and it has not served since.  It then waits for the data of all members, silent ones
    too, since any of them may have been a replica."""
    has_served: bool = False
    """Whether this node has caught up as a replica, and has not been a proxy since."""


NO_MEMBERSHIP = ViewRecord()


def may_adopt(mine: View, theirs: View, *, me: Name) -> bool:
    """
    Return whether a peer's view may be merged into this node's.

    A node without a view only takes a view that names it.  A node with a view also
    takes a view that has a name in common with its own; otherwise two clusters would
    become one.  A view with an invalid name is always refused, or soon every node would
    try to dial it.
    """
    if not (theirs.knows(me) or (mine and mine.shares_name(theirs))):
        return False
    return all(map(is_name, theirs.entries))
