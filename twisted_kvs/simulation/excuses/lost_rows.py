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

from collections.abc import Iterable

import msgspec

from twisted_kvs.commands.sequences.row_buffer import Row
from twisted_kvs.core.crdt.join import spare_stale_pushes
from twisted_kvs.core.crdt.sequences.lanes import join_lanes, overlaps, parse_row_name
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.keys.rows import INTERNAL_VALUE, rows_of
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.model.oracle import Oracle, Write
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
    lost = _elements(given_up, key)
    if not lost:
        return 0
    heads = [State.of(v.value) for v in stored if v.key == key and merges(v.value)]
    spare_stale_pushes(heads)
    lanes = join_lanes(heads)
    return sum(
        name in lanes and overlaps(lanes[name].runs, range(number, number + 1))
        for name, number in lost - _elements(stored, key)
    )


def _elements(versions: Iterable[Write | Version], key: str) -> set[tuple[bytes, int]]:
    """Return the lane and number of each element in the rows of the list ``key``."""
    prefix = rows_of(key)
    return {
        (parse_row_name(one.key.removeprefix(prefix))[0], number)
        for one in versions
        if one.key.startswith(prefix) and one.value and one.value[:1] == INTERNAL_VALUE
        for number in msgspec.msgpack.decode(one.value[1:], type=Row)
    }
