"""
Keeps deleted values from coming back: decides which deletes need a tombstone, and which
values may be written again with a new TTL.

A delete of a key without a value usually writes nothing.  But say that this node has
evicted the key, while another node has renewed it.  Without a tombstone, the value
would return after the client's ``DEL``.

Rules: R9, delete; R27, expiry; R31, renewals; R45, eviction; R63, TTLs of fields.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.meter import Pause, paced
from twisted_kvs.commands.node_state.step_context import Edit, StepContext
from twisted_kvs.core.crdt.contents import has_field_ttls
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Antichain, Version, visible
from twisted_kvs.eviction.evictions import Evictions
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.accepted import NewValue
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.request import KeyRequest


@define(eq=False, repr=False, slots=False)
class Deletes:
    """Decides what a request must write, or may write, so that deletes last."""

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _standing: OwnStanding
    _door: Door
    _evictions: Evictions

    def needs_tombstone(self, write: Write, request: KeyRequest) -> bool:
        """
        Whether a delete needs a tombstone: the key has a value here, this node lacks
        writes that the client has seen, or the request restores losing siblings.
        """
        # A value that has expired here, or was evicted, needs a tombstone, too: other
        # nodes may still show it.
        replica = self._replica
        return not write.checks_only and (
            replica.has_value(write.key)
            or _may_have_expired_fields(stored := replica.antichains.outline(write.key))
            or self._evictions.may_have_evicted(stored)
            or self._door.lacks(request)
            or write.key in (request.options.hidden or ())
        )

    def values_of(
        self,
        request: KeyRequest,
        context: StepContext,
        edits: dict[str, Edit],
        pause: Pause | None = None,
    ) -> list[NewValue]:
        """
        Return the values to write for the edits that steps have made, without the
        deletes that need no tombstone.
        """
        evicted, siblings = self._evictions.may_have_evicted, context.state.outline

        def must_delete(edit: Edit, stored: Antichain) -> bool:
            # The value may have been evicted here, and renewed elsewhere.
            if edit.if_evicted:
                return self._runtime.settings.evicts and evicted(stored)
            has_value = visible(stored) or _may_have_expired_fields(stored)
            return bool(has_value or self._door.lacks(request) or evicted(stored))

        return [
            (key, *edit.held) if edit.held else (key, None, 0)
            for key, edit in paced(edits.items(), pause)
            # As in ``needs_tombstone``; the answer waits for a delete under way.
            if edit.changes or must_delete(edit, siblings(key))
        ]

    def may_renew(self, request: KeyRequest, version: Version) -> bool:
        """
        Whether this node may write a value again with a new TTL, without the risk of
        reviving a value whose delete was compacted.

        That is safe if this node serves, or has made the value and no peer is known to
        have it.  One of the first K members always pulls, so compaction waits until it
        has the delete.  Any other node may have kept a value without hearing of its
        delete.

        :raises Removed: if this node was removed while its client's request was routed.
        """
        if self._standing.serves or self._members.me in self._members.first:
            return True
        if not request.is_forwarded:
            self._members.check_member()
        return self._replica.writers.is_unsent(version)


def _may_have_expired_fields(siblings: Antichain) -> bool:
    """Whether a renewal could show fields again, unless a delete removes them."""
    return any(has_field_ttls(version.value) for version in siblings)
