"""A write that replaces remains merges like one that replaces the whole value (R64)."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.core.crdt.world import HISTORIES, KINDS, Op, Site, World, shown
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.crdt.contents import Content, ValueKind, pack_content
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.replica.remains import remains_of
from twisted_kvs.core.unread import START_BYTES, Unread
from twisted_kvs.core.versions import (
    Antichain,
    Version,
    maximal,
    outline_of,
    winner,
)

ACTOR = Actor(f"10.0.0.9:8080#{1 << 40:016x}")
NEW_VALUES = None, b"7", pack_content(Content(ValueKind.HASH, {b"a": b"3"}))


def remains(siblings: Antichain) -> Antichain:
    """Return the remains of siblings, as if all their values were long."""
    stored = {one.dot: one for one in siblings}
    outlines = [
        outline_of(one, Unread(one.length, one.value[:START_BYTES]))
        if one.value
        else one
        for one in siblings
    ]
    return remains_of(
        tuple(outlines),
        lambda one: one if isinstance(one, Version) else stored[one.dot],
    )


def replacement(site: Site, seen: Antichain, value: bytes | None, now: int) -> Version:
    """Return the version with which a new process overwrites what it has seen."""
    value, expires = CrdtEditor(lambda: ACTOR).replacing(seen, value, 0, now)
    return Version(ACTOR, 1, "k", value, now, dict(site.vv), expires)


class RemainsTests(SynchronousTestCase):
    """The values are those of ``World``: counters, hashes and sorted sets."""

    @settings(max_examples=2 * settings().max_examples)
    @given(KINDS, HISTORIES, HISTORIES, st.sampled_from(NEW_VALUES))
    def test_merge_with_concurrent_changes(
        self, kind: ValueKind, before: list[Op], after: list[Op], value: bytes | None
    ) -> None:
        world = World(kind).run(before)
        site, now = world.sites[0], world.now + 5
        pair = [
            replacement(site, seen, value, now)
            for seen in (site.siblings, remains(site.siblings))
        ]
        # No replica may forget history while a write is on its way.
        world.run([op for op in after if op[0] not in ("settle", "calm")])
        for other in world.sites:
            won = [winner(maximal((*other.siblings, one))) for one in pair]
            whole, abridged = (shown(one.value if one else None) for one in won)
            self.assertEqual(abridged, whole)

    def test_long_contents_and_names_are_dropped(self) -> None:
        draft = CrdtEditor(lambda: ACTOR).begin((), 10**15)
        items = {b"%d" % at * 1000: b"v" * 10_000 for at in range(100)}
        draft.replace(Content(ValueKind.HASH, items), 0)
        (left,) = remains((Version(ACTOR, 1, "k", draft.close(), 10**15, {}),))
        self.assertLess(left.length, 200)
