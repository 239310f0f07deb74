"""
Finds the elements of a list whose content was a lost write.

A push writes the head of its list, which is stored under the list's key, and a row, an
internal key with the elements.  A later version of the head can reach a replica that
lacks the push.  If the only copy of the push is then lost, the head names an element
that no row has.

A replica cannot excuse itself by giving up writes: the monitor reports that as a
violation, unless the simulator has destroyed data.

Rules: R28, lost writes; R42, sequences and rows.
"""

from __future__ import annotations

from twisted_kvs.simulation.model.lists import elements_in, named_by
from twisted_kvs.simulation.model.oracle import Oracle
from twisted_kvs.simulation.world.cluster import Process


def lost_elements(process: Process, key: str, oracle: Oracle) -> int:
    """
    Count the elements that a replica's head names, that none of its rows has, and whose
    row is a write that the replica has given up.
    """
    cuts, stored = process.node.replica.durable.cuts, list(process.disk.rows())
    given_up = [
        write
        for write in oracle.writes.values()
        if write.counter > cuts.get(write.actor, write.counter)
    ]
    if not (lost := elements_in(given_up, key)):
        return 0
    named = named_by([one for one in stored if one.key == key], lost)
    kept = {(one.lane, one.number) for one in elements_in(stored, key)}
    return len({(one.lane, one.number) for one in named} - kept)
