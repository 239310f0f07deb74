"""Adds head office's copies to the totals that a shop's new machine has counted."""

from __future__ import annotations

from twisted_kvs.commands.totals import ADD, TRY
from twisted_kvs.core.replica.crdt_editor import writer_of
from twisted_kvs.links.calls.mirrors import AddEarlier

from .mirrors import MirrorEnd, write_of
from .store import IDENTITY


async def add_earlier(end: MirrorEnd, call: AddEarlier) -> list[str]:
    """Return the names whose keys do not have all of their earlier value."""
    # Whatever this cluster has counted since it made its identity is unknown to a copy
    # that a cluster with another identity has written.
    if (identity := (await end.store.read(IDENTITY)).version) is None:
        return [change.name for change in call.changes]
    words = b"%d" % identity.ts, writer_of(identity.dot[0]), ADD if call.adds else TRY
    conflicts = []
    for change in call.changes:
        await end.store.node.runtime.turn.wait_for_time()
        if value := write_of(end.key(change.name), change).value:
            command = end.on_key(b"KVS.ADDEARLIER", change.name, value, *words)
            # A retried request may have lost its reply; that counts as a conflict.
            if await end.store.run(command) != [1]:
                conflicts.append(change.name)
    return conflicts
