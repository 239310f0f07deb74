"""
Keeps deleted values from coming back: decides which deletes need a tombstone, and which
values may be written again with a new TTL.

A key that has no value here may have one elsewhere.  Here node 2 is cut off::

    node 2    SET price old
    node 0    DEL price        0: it finds no value, and writes nothing
    the partition heals
    GET price    "old": the cache entry has survived its invalidation

So the ``DEL`` writes a tombstone all the same.  It still returns 0.

A tombstone for every delete would be simplest, and plain HTTP deletes do that.  But
caches delete missing keys all the time.  Each such ``DEL`` would cost a commit.  So the
primary skips the tombstone while it is sure to have all finished writes
(``freshness/finished_writes.py``).

``PlainWrites`` calls ``finds_value`` and ``is_blind``.  Redis commands call
``skips_tombstone``, and those such as ``EXPIRE`` call ``may_renew``.

The cases are in ``protocol/test_finished_writes.py``.

Rules: R9, delete; R22, repeated requests; R27, expiry; R31, renewals; R45, eviction;
R63, TTLs of fields.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.crdt.contents import has_field_ttls
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.replica.records.executed import is_forwarding_id
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Outline, Outlines
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.freshness.finished_writes import FinishedWrites
from twisted_kvs.requests.request import KeyRequest


@define(eq=False, repr=False, slots=False)
class Deletes:
    """Decides what a request must write, or may write, so that deletes last."""

    _members: Members
    _replica: Replica
    _standing: OwnStanding
    _primary_order: PrimaryOrder
    _compactor: Compactor
    _door: Door
    _finished_writes: FinishedWrites
    _is_local: Callable[[str], bool]

    def finds_value(self, write: Write, request: KeyRequest) -> bool:
        """
        Whether a plain delete counts as having removed a value: the key has one here,
        this node lacks writes that the client has seen, or the request restores losing
        siblings.
        """
        # Count a value that has expired here, too: other nodes may still show it.
        replica = self._replica
        return not write.checks_only and (
            replica.has_value(write.key)
            or _may_have_expired_fields(replica.antichains.applied(write.key))
            or self._door.lacks(request)
            or write.key in (request.options.hidden or ())
        )

    def is_blind(self, request: KeyRequest) -> bool:
        """Whether the plain deletes of a request need tombstones for missing keys."""
        # Count removed members, too: they may write on the other side of a partition.
        return len(self._members.view.entries) > 1 or _has_client_id(request)

    def skips_tombstone(self, request: KeyRequest, key: str) -> bool:
        """
        Whether a command's delete of a key that has no value here may write nothing.

        :raises MustAskMembers: if the answer depends on the members.
        """
        stored = self._replica.antichains.applied(key)
        if _may_have_expired_fields(stored):
            return False
        if _has_client_id(request) or self._door.lacks(request):
            return False
        is_sole_writer = self._members.alone or (
            self._primary_order.is_primary and not self._is_local(key)
        )
        if not (is_sole_writer and self._finished_writes.has_all(request)):
            return False
        # A value that has expired here still shows at a node whose clock is behind.
        passed_us = self._compactor.passed_us
        return not (stored and self._replica.shows_value(stored, wall_us=passed_us()))

    def may_renew(self, request: KeyRequest, version: Outline) -> bool:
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


def _has_client_id(request: KeyRequest) -> bool:
    """
    Whether a request has an ``Idempotency-Key``.  Nodes learn of it only with a write;
    without one, a retry would delete a value that was written since.
    """
    return bool(request.options.id) and not is_forwarding_id(request.options.id)


def _may_have_expired_fields(siblings: Outlines) -> bool:
    """Whether a renewal could show fields again, unless a delete removes them."""
    return any(has_field_ttls(version.value) for version in siblings)
