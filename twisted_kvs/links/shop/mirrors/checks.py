"""
Finds the keys of a mirror that something other than the link has changed.

A mirror copies the keys with a prefix from a source to a target, by following the
source's change feed.  With ``--push sale:``::

    head office   exports only the prefix shop7:, which has shop7:sale:a
    shop          DEL sale:a; the link deletes it at head office
    head office   imports that file, which writes shop7:sale:a again

The shop's feed has nothing to report, so the cancelled sale would stay for ever, while
the link says "live".  (A whole backup needs no check here: it also restores the
mirror's record.)  To copy all keys from time to time would fill a slow line.

So a mirror has anti-entropy, as replicas have.  The source divides its keys into ranges
of 64, with one digest for each, and the target computes the same digests.  Only for a
range that differs do both ends list their keys.  Here only the target lists ``a``, so
the mirror reads that key at the source, finds no value, and deletes it.  An equal
mirror of 10,000 keys costs less than 5,000 bytes.

A check only names keys, in ``WantedKeys``.  The mirror copies them between the pages of
its feed, so a change in flight costs a needless copy, and nothing else.

``Mirror`` begins a ``Check`` when the link starts, once a day, and when an end asks for
one, as after an import.  It calls ``step`` between two pages of the feed.
``ends/digests.py`` answers the calls; this module does no I/O.

``test_each_kind_of_difference`` in ``links/test_checks.py`` writes such keys
directly, without an import.  See ``docs/reference/links.md#checks``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from twisted_kvs.links.calls.checks import (
    CompareRanges,
    KeyDigest,
    ListDigests,
    ListRanges,
)
from twisted_kvs.links.shop.transfer import Transfer

from .wanted_keys import Want, WantedKeys

EXPIRING_S = 60.0
"""The ends may disagree about a key that expires this close to now, so that is no
repair."""


class Check:
    """One walk through all keys of a mirror.  It survives errors of the link."""

    def __init__(
        self,
        transfer: Transfer,
        on_difference: Callable[[str, KeyDigest | None, KeyDigest | None], object],
        on_large: Callable[[str], object],
    ) -> None:
        """
        :param on_difference: gets a name, and its key at the source and at the target.
        :param on_large: gets first the name of each value whose items were left out.
        """
        self._transfer = transfer
        self._on_difference, self._on_large = on_difference, on_large
        self._after: str | None = ""
        """The place, a cursor in the order of the keys, where the next ranges begin;
        None after the last range."""
        self._differing = deque[tuple[str, str]]()
        """The ranges that differ, each as the place before it and its last place."""

    @property
    def has_ended(self) -> bool:
        return self._after is None and not self._differing

    async def step(self) -> None:
        """Compare some ranges, or the keys of one range."""
        if self._differing:
            await self._compare_keys()
        elif self._after is not None:
            await self._compare_ranges(self._after)

    async def _compare_ranges(self, after: str) -> None:
        transfer = self._transfer
        found = await transfer.source.ask(ListRanges(transfer.rule, after))
        call = CompareRanges(transfer.rule, after, found.ranges)
        places = [after, *(one.last for one in found.ranges)]
        for index in await transfer.target.ask(call):
            first, last = places[index : index + 2]
            if self._differing and self._differing[-1][1] == first:
                first, _ = self._differing.pop()
            self._differing.append((first, last))
        for name in found.large:
            self._on_large(name)
        self._after = places[-1] or None

    async def _compare_keys(self) -> None:
        transfer, (after, last) = self._transfer, self._differing[0]
        # Each end lists only so many keys, so shorten the range until both cover it.
        source = await transfer.source.ask(ListDigests(transfer.rule, after, last))
        target = await transfer.target.ask(
            ListDigests(transfer.rule, after, source.last)
        )
        while source.last != target.last:
            call = ListDigests(transfer.rule, after, target.last)
            source = await transfer.source.ask(call)
            if source.last != target.last:
                call = ListDigests(transfer.rule, after, source.last)
                target = await transfer.target.ask(call)
        only_at_target = {key.name: key for key in target.keys}
        for key in source.keys:
            copy = only_at_target.pop(key.name, None)
            if copy is None or copy.digest != key.digest:
                self._on_difference(key.name, key, copy)
        for key in only_at_target.values():
            self._on_difference(key.name, None, key)
        self._differing.popleft()
        if source.last != last:
            self._differing.appendleft((source.last, last))


def repairing(transfer: Transfer, wanted: WantedKeys) -> Check:
    """Return a check that names the keys which the mirror must copy again."""

    def want(name: str, key: KeyDigest | None, copy: KeyDigest | None) -> None:
        expires = next(one.expires for one in (copy, key) if one)
        is_repair = abs(expires / 1e6 - transfer.world.wall_s()) >= EXPIRING_S
        size = key.size if key else 0
        need = max(size - (copy.size if copy else 0), 0)
        wanted.add(name, Want(need, size, is_repair))

    return Check(transfer, want, lambda name: wanted.add(name, Want(is_suspect=True)))
