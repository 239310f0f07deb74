"""
Keeps a node that starts from an old copy of its disk from bringing back what was
deleted since.

Nodes A and B have the set ``admins = {ann, mallory}``, and B's disk is copied::

    at A    DEL admins         both compact, and nothing is left of the key
    B starts from the copy, and reaches no peer
    at B    SADD admins bob    the new version has ann, mallory and bob

A full join would remove B's old version (``core/gc/fence.py``), but B has replaced it.
A has no tombstone to merge with the new one, so all nodes would get three admins.  B
can neither wait for A nor tell that its disk is old, and A cannot keep all tombstones.

But A's version vector still says that A has had the old version.  So before B changes a
value that it has found on its disk, it writes an *origin*: an internal key with the
dots of the old versions, and a tombstone that would remove exactly their content.  A
gets the origin no later than the change.  It has had these versions, and has nothing
that descends from them, so they were deleted.  A therefore writes that tombstone,
before it merges the change.  All nodes show ``{bob}``.

An origin has expired from the start, so compaction removes it once all members have it.
``replication/old_disks.py`` decides when origins are written, and calls ``note`` and
``forgotten_deletes``.

The case is ``test_a_deleted_set`` in ``protocol/test_old_disks.py``.  All cases:
``docs/internals/protocol/compaction.md``.

Rules: R10, floor and full join; R31, renewals; R32, join; R47, pages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from twisted_kvs.core.causality import Dot, covers, leq
from twisted_kvs.core.crdt.cells import PLAIN
from twisted_kvs.core.crdt.contents import content_of, is_paged
from twisted_kvs.core.crdt.join import join_states
from twisted_kvs.core.crdt.state import History, State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.keys.rows import INTERNAL_VALUE, head_of, origin_key, rows_of
from twisted_kvs.core.pages.paths import pages_of, parse_page_name
from twisted_kvs.core.pages.tree import PageTree
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import (
    Antichain,
    Outline,
    Version,
    has_eviction,
    visible,
    winner,
)

_RENEWED_US = 2
"""How much later than a plain value its tombstone is.  A renewal keeps the timestamp of
the value, but may gain one microsecond."""


class Origin(NamedTuple):
    """The versions of one key or page from which a change began."""

    key: str
    dots: list[Dot]
    ts: int
    tombstone: bytes | None
    """A CRDT that has seen what these versions had, and is empty; None if they were
    plain values."""
    is_paged: bool


class Delete(NamedTuple):
    """A tombstone that a replica must write again, beside the siblings of its key."""

    write: tuple[str, bytes | None, int]
    ts: int


def note(
    replica: Replica, keys: list[str], was_found: Callable[[Outline], bool]
) -> list[Version]:
    """
    Write the origins of keys and pages that are about to be changed; return them.

    :param was_found: whether a version was on the disk when the process started.
    """
    writes = []
    for key in keys:
        siblings = replica.antichains.applied(key)
        found = tuple([v for v in siblings if v.value and was_found(v)])
        values = replica.antichains.values
        old = values.remains(found) if key == head_of(key) else values.whole(found)
        with suppress(ValueDamaged):
            if origin := _origin(key, old, [one.dot for one in found]):
                name = origin_key(head_of(key), replica.editor.new_tag())
                value = INTERNAL_VALUE + msgspec.msgpack.encode(origin)
                writes.append(((name, value, EMPTIED), origin.ts, ()))
    return replica.put_dated(writes) if writes else []


def _origin(key: str, old: Antichain, dots: list[Dot]) -> Origin | None:
    if old and key != head_of(key):
        pages = [State.of((one.value or b"")[1:]) for one in old]
        tombstone = _emptied(join_states(pages[0].kind, pages))
        return Origin(key, dots, old[0].ts, tombstone, is_paged=False)
    if (shown := visible(old)) is None:
        return None
    emptied = _emptied(State.of(shown.value)) if merges(shown.value) else None
    return Origin(key, dots, shown.ts, emptied, is_paged(shown.value))


def _emptied(state: State) -> bytes:
    # It needs no totals of increments, as a client's delete does: their writers have
    # ended, so a merge drops each total whole.
    old = state.history
    history = History(seen=old.seen, horizon=old.horizon, lanes=old.lanes)
    return State(state.kind, {}, {}, history).pack()


def forgotten_deletes(
    replica: Replica, version: Version, *, evicts: bool
) -> Iterator[Delete]:
    """
    Yield the tombstones that a peer's origin calls for; they change nothing that the
    replica shows.  Call this before the versions that came with the origin are merged.

    :param evicts: whether the node evicts keys.  It then cannot tell whether a plain
        value was deleted or evicted, and an eviction must lose against a renewal.
    """
    with suppress(ValueDamaged, msgspec.DecodeError):
        origin = msgspec.msgpack.decode((version.value or b"")[1:], type=Origin)
        siblings = replica.antichains.applied(key := head_of(origin.key))
        has_missed = not leq(replica.applied_floor, version.upto)
        if not (has_missed or any(one.is_seal for one in siblings)):
            return
        if not _has_had(replica, origin) or (evicts and origin.tombstone is None):
            return
        siblings = replica.antichains.values.whole(siblings)
        won = winner(siblings)
        state = State.of(won.value, won.ts) if won and won.ts > 0 else State.of(None)
        if has_eviction(siblings) or state.history.deferred:
            return
        if key == origin.key and not _has_seen(state.history, _seen_by(origin)):
            yield from _delete_value(origin, siblings, version)
        elif state.history.paging and not origin.is_paged:
            yield from _delete_in_pages(replica, origin, state)


def _has_had(replica: Replica, origin: Origin) -> bool:
    """Return whether a replica has received the versions, and not given them up."""
    vv, cuts = replica.applied_vv, replica.cuts
    return all(covers(vv, dot) and not cuts.above(dot) for dot in origin.dots)


def _seen_by(origin: Origin) -> History:
    if origin.tombstone is None:
        return History(seen={PLAIN: origin.ts})
    return State.of(origin.tombstone).history


def _has_seen(history: History, old: History) -> bool:
    """Return whether a value has seen all that an older one had."""
    return (
        history.horizon >= old.horizon
        and all(history.seen.get(w, history.horizon) >= n for w, n in old.seen.items())
        and all(history.unseen(lane) >= n for lane, n in old.lanes.items())
    )


def _delete_value(
    origin: Origin, siblings: Antichain, like: Version
) -> Iterator[Delete]:
    key, value = origin.key, origin.tombstone
    ts, expires = (origin.ts, EMPTIED) if value else (origin.ts + _RENEWED_US, 0)
    tombstone = Version(like.actor, like.counter, key, value, ts, {}, expires)
    # After a wrong clock, a later value may have an earlier timestamp.
    if _shown(siblings) == _shown((*siblings, tombstone)):
        yield Delete((key, value, expires), ts)


def _shown(siblings: Antichain) -> object:
    shown = visible(siblings)
    return shown and shown.value and (content_of(shown.value).items, shown.expires)


def _delete_in_pages(replica: Replica, origin: Origin, head: State) -> Iterator[Delete]:
    """Yield empty pages in place of those that were swept from a living collection."""
    if origin.tombstone is None:
        return
    key, antichains = head_of(origin.key), replica.antichains
    is_row = key != origin.key
    pages = PageTree(
        key,
        head,
        antichains.values.reading(antichains.applied),
        antichains.applied_rows,
    )
    # A value without pages had the names of all paths.
    path = parse_page_name(origin.key.removeprefix(rows_of(key)))[1] if is_row else ""
    tombstone = State.of(origin.tombstone)
    tombstone.kind, tombstone.history.lanes = head.kind, {}
    for leaf, page in pages.leaves(path, path):
        if _has_seen(page.history, tombstone.history):
            continue
        if pages.join([page, tombstone]).items == page.items:
            row = pages_of(key, pages.trees[0]) + leaf
            yield Delete((row, INTERNAL_VALUE + tombstone.pack(), 0), origin.ts)
