"""
Keeps deleted values from coming back: decides which deletes need a tombstone, and which
values may be written again with a new TTL.

A delete of a key without a value usually writes nothing.  But the key may still have a
value elsewhere.  Here node 2 is cut off, and all nodes had ``key = first``::

    node 2    EXPIRE key 1000    writes the value again, with the new TTL (a renewal)
    node 0    evicts the key; an eviction loses against a renewal
    node 0    DEL key            0: it finds no value, and writes nothing
    the partition heals
    GET key   "first": the deleted value is back

A tombstone for every delete would prevent that.  But then each ``DEL`` of a missing key
would cost a commit, and would abort the transaction of a client that watches the key.

So such a delete writes a tombstone only if another node may still show a value: this
node may have evicted the key, the value or some of its fields have expired here, or
this node lacks writes that the client has seen.  In the example, ``DEL`` still returns
0, and ``GET`` returns nil.

``PlainWrites`` calls ``needs_tombstone`` for the deletes of HTTP clients.
``StepWrites`` and ``LongCommands`` call ``values_of`` after Redis commands have run.
Commands such as ``EXPIRE`` ask ``may_renew``.

The tests are ``test_delete_after_eviction`` and ``test_second_delete`` in
``tests/eviction/test_replicas.py``.  All cases:
``docs/internals/protocol/eviction.md``.

Rules: R9, delete; R27, expiry; R31, renewals; R45, eviction; R63, TTLs of fields.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.cluster.members import Members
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
from twisted_kvs.runtime.environment import Runtime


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
            # Skip the same deletes as ``needs_tombstone``.  If an earlier delete of the
            # key is not durable yet, the answer waits for it.
            if edit.changes or must_delete(edit, siblings(key))
        ]

    def may_renew(self, request: KeyRequest, version: Version) -> bool:
        """
        Whether this node may write a value again with a new TTL, without the risk of
        reviving a value whose tombstone compaction has already removed.

        That is safe if this node has caught up, or is one of the first K members.
        These always pull, so compaction waits until they have the delete.  Any other
        node may have kept a value without hearing of its delete.  It may renew only a
        value that it has made itself, and that no peer is known to have.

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
