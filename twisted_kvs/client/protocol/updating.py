"""
Read, modify and write a key with optimistic retries (``update``), without I/O.

Invariant: the write comes after the versions that the function got, and after no other
version of the key.  What another client writes meanwhile, or has written on the other
side of a partition, is kept.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from twisted_kvs.client import batch as writes
from twisted_kvs.client.arguments import Duration, Text
from twisted_kvs.client.connections.nodes import Nodes
from twisted_kvs.client.results import Value, Versions
from twisted_kvs.core.errors import BadRequest, ConditionFailed

from . import calls
from .session import Session, Steps

Merge: TypeAlias = Callable[[list[Value]], Value]
"""The callback of ``update``: computes the new value from those of all siblings."""


def update(
    session: Session, key: Text, function: Merge, *, ttl_s: Duration | None, acks: int
) -> Steps[Value]:
    """
    Read all versions of a key, and replace them; repeat both if the key has changed.

    :returns: the new value.
    :raises ConditionFailed: if it still changes when the session's time is over.
    :raises BadRequest: if the key holds a CRDT, which would become plain JSON.
    """
    until = session.now() + session.timeout_s
    while True:
        began = session.now()
        part, found = yield from _look(session, key, until)
        read = part.payload
        if kind := next((v.kind for v in found.versions if v.shown and v.kind), ""):
            raise BadRequest(
                f"the key has a {kind}, and update would make plain JSON of it; use "
                f"the calls for a {kind}, or put"
            )
        value = function([one.value for one in found.versions if not one.deleted])
        # A node that may lack writes checks no condition.
        checks = not part.stale
        etag = found.etag if checks and found.etag else None
        write = writes.put(key, value, etag, checks and not etag, ttl_s)
        try:
            yield from calls.write_one(part, write, acks)
        except ConditionFailed:
            # A try that is cut short would leave its write in doubt.
            if until - session.now() <= 2 * (session.now() - began):
                raise
            continue
        session.learn(part.payload, instead_of=(read,), stale=part.stale)
        return value


def _look(session: Session, key: Text, until: float) -> Steps[tuple[Session, Versions]]:
    """Read all versions; also return the session that can replace exactly these."""
    held = session.payload
    part = session.part(held, until)
    found = yield from calls.versions(part, key, None)
    session.learn(part.payload, instead_of=tuple(held.split(",")), stale=part.stale)
    if part.stale:
        # The payload names writes that no reachable node has.  They may be versions
        # of this key, which a write with this payload would replace.  Another node may
        # have more of them, so this one must take the write, too.
        only = Nodes((session.nodes.first,))
        part = session.part("", until, only)
        found = yield from calls.versions(part, key, None)
    return part, found
