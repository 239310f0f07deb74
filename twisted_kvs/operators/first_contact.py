"""
A new process is ready only when it and the live members have connected to each other.

A rolling update on Kubernetes restarts kvs-2, kvs-1 and kvs-0, each when the one before
is ready.  A pod returns at a new address, and for up to 30 s DNS gives the old one.
kvs-2 connects to kvs-0, catches up, and is ready.  Ten seconds later kvs-1 does the
same.  But neither of the two can connect to the other, and only kvs-0 passes their
writes on.  When kvs-0 stops, they are partitioned: a client writes a key at kvs-1, and
gets 404, marked as stale, at kvs-2.

So the readiness check of kvs-2 fails until each live member has answered it and has
connected to it.  Only the restarted node takes part, so its peers may run an older
release.

Invariants, which keep a cluster available:

* The wait ends ``RESTART_S`` after the start, also if a connection never works.
* A node does not wait for a member that is believed dead, or is at another site.
* The first replica in its site's failover order does not wait, so that each side of a
  partition has a node that is ready.
* The node answers requests meanwhile.

``Node.why_not_ready`` calls ``check``.  The rolling update is ``test_three_replicas``
in ``protocol/test_new_addresses.py``.

Rule: R15, roles.
"""

from __future__ import annotations

import math
from itertools import filterfalse

from attrs import define

from twisted_kvs.cluster.members import RESTART_S, Members
from twisted_kvs.core.causality import Name
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.runtime.environment import Runtime


@define(eq=False, repr=False, slots=False)
class FirstContact:
    """The wait of a new process for connections to and from the members."""

    _runtime: Runtime
    _members: Members
    _primary_order: PrimaryOrder

    def __attrs_post_init__(self) -> None:
        self._waits_until = self._runtime.now() + RESTART_S

    def check(self) -> str | None:
        """
        Return the connection that this node waits for; None if there is none.

        A wait that has ended does not begin again: a member that joins or returns
        would take all other nodes out of their load balancer.
        """
        if self._runtime.now() >= self._waits_until:
            return None
        members = self._members
        names = sorted(
            filterfalse(members.sites.is_remote, members.alive() & members.peers)
        )
        first = self._primary_order.of(members.sites.own).first
        if first is None:
            # No other node is known to be ready, so wait only for messages under way.
            return self._find_unanswered(
                [name for name in names if members.peer(name).failed_since is None]
            )
        missing = self._find_unanswered(names) or self._find_unconnected(names)
        if missing and first in names:
            return missing
        self._waits_until = -math.inf
        return None

    def _find_unanswered(self, names: list[Name]) -> str | None:
        for name in names:
            if self._members.peer(name).answered_at == -math.inf:
                return f"this node has not connected to {name} since its start"
        return None

    def _find_unconnected(self, names: list[Name]) -> str | None:
        for name in names:
            if not self._members.peer(name).has_connected:
                return (
                    f"{name} has not connected to this node since its start; DNS may "
                    "still give an old address"
                )
        return None
