"""
Reads the elements of a list from the versions of its head and its rows.

The head is stored under the list's key.  It holds the elements of a short list.  Those
of a longer one are in rows, internal keys, and the head names them by lane and number.

Rule: R42, sequences and rows.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from twisted_kvs.commands.sequences.row_buffer import Row
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.join import join_states, spare_stale_pushes
from twisted_kvs.core.crdt.sequences.lanes import join_lanes, overlaps, parse_row_name
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.keys.rows import INTERNAL_VALUE, rows_of
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import Antichain, Version

from .jobs import jobs_in
from .oracle import Write


class Element(NamedTuple):
    """One element in a row of a list."""

    lane: bytes
    number: int
    content: bytes


def elements_in(versions: Iterable[Write | Version], key: str) -> set[Element]:
    """Return the elements in those versions that are rows of the list ``key``."""
    prefix = rows_of(key)
    return {
        Element(parse_row_name(one.key.removeprefix(prefix))[0], number, content)
        for one in versions
        if one.key.startswith(prefix) and one.value and one.value[:1] == INTERNAL_VALUE
        for number, (*_, content) in msgspec.msgpack.decode(
            one.value[1:], type=Row
        ).items()
    }


def named_by(heads: Iterable[Version], elements: Iterable[Element]) -> set[Element]:
    """Return those elements that the merged siblings of a list's head name."""
    lanes = join_lanes(_states(heads))
    return {
        one
        for one in elements
        if one.lane in lanes
        and overlaps(lanes[one.lane].runs, range(one.number, one.number + 1))
    }


def jobs_of(heads: Antichain, elements: Iterable[Element]) -> set[int]:
    """Return the jobs of a list, whether in its head or in the elements of rows."""
    in_head = join_states(ValueKind.LIST, _states(heads)).items.values()
    return {*jobs_in([*in_head, *[one.content for one in named_by(heads, elements)]])}


def _states(heads: Iterable[Version]) -> list[State]:
    states = [State.of(one.value) for one in heads if merges(one.value)]
    spare_stale_pushes(states)
    return states
