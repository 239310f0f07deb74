"""
Read, modify and write a key with optimistic retries (``update``), without I/O.

Invariant: the write replaces the versions that the function got, and no other
version of the key.  So it keeps the writes that another client makes meanwhile, or has
made on the other side of a partition.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from twisted_kvs.client import batch as writes
from twisted_kvs.client.arguments import Duration, Text
from twisted_kvs.client.connections.nodes import Nodes
from twisted_kvs.client.results import Omitted, Value, Versions
from twisted_kvs.core.errors import BadRequest, ConditionFailed

from . import calls
from .session import Actions, Session

Merge: TypeAlias = Callable[[list[Value]], Value]
"""The callback of ``update``: computes the new value from the siblings' values."""


def update(
    session: Session, key: Text, function: Merge, *, ttl_s: Duration | None, acks: int
) -> Actions[Value]:
    """
    Read all versions of a key, and replace them; repeat both if the key has changed.

    :returns: the new value.
    :raises ConditionFailed: if the key still changes when the session's time is over.
    :raises BadRequest: if the key holds a CRDT, which would become plain JSON.
    """
    until = session.now() + session.timeout_s
    while True:
        began = session.now()
        scoped, found = yield from _read_versions(session, key, until)
        read_payload = scoped.payload
        if kind := next((v.kind for v in found.versions if v.shown and v.kind), ""):
            raise BadRequest(
                f"the key has a {kind}, and update would make plain JSON of it; use "
                f"the calls for a {kind}, or put"
            )
        values = [one.value for one in found.versions if not one.deleted]
        if any(isinstance(one, Omitted) for one in values):
            raise BadRequest(
                "a concurrent version of the key is too large to be read, and update "
                "would replace it unseen; use put"
            )
        value = function(values)
        # Send no condition after a stale read: a stale node does not check conditions.
        is_conditional = not scoped.stale
        etag = found.etag if is_conditional and found.etag else None
        write = writes.put(key, value, etag, is_conditional and not etag, ttl_s)
        try:
            yield from calls.write_one(scoped, write, acks)
        except ConditionFailed:
            # Give up if no time is left for a whole try: a timeout would leave the
            # write in doubt.
            if until - session.now() <= 2 * (session.now() - began):
                raise
            continue
        session.learn(scoped.payload, instead_of=(read_payload,), stale=scoped.stale)
        return value


def _read_versions(
    session: Session, key: Text, until: float
) -> Actions[tuple[Session, Versions]]:
    """
    Read all versions of a key.  Also return a session that has seen these versions and
    no others, so that its write replaces exactly them.
    """
    sent = session.payload
    scoped = session.with_deadline(sent, until)
    versions = yield from calls.list_versions(scoped, key, None)
    session.learn(scoped.payload, instead_of=tuple(sent.split(",")), stale=scoped.stale)
    if scoped.stale:
        # Read again without the payload, and use only this node.  The payload names
        # writes that no reachable node has.  They may be versions of this key, which a
        # write with this payload would replace.  Another node may have other versions,
        # so the write must go to this node, too.
        one_node = Nodes((session.nodes.first,))
        scoped = session.with_deadline("", until, one_node)
        versions = yield from calls.list_versions(scoped, key, None)
    return scoped, versions
