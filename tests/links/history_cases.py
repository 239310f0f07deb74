"""Plays histories with small limits, so that a few keys take every path."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.commands import list_chunks
from twisted_kvs.links.ends import digests, store, walks
from twisted_kvs.links.ends import mirrors as mirror_end
from twisted_kvs.links.ends import queues as queue_end
from twisted_kvs.links.shop import queues
from twisted_kvs.links.shop.mirrors import large_values
from twisted_kvs.links.shop.mirrors import mirror as mirrors
from twisted_kvs.requests.feed import watching

from .histories.play import Play

LIMITS: dict[Any, dict[str, int]] = {
    mirrors: {"KEYS_MAX": 4, "PAGES_MAX": 3, "LARGE_MAX": 1, "SEEN_MAX": 2},
    mirror_end: {"LARGE_BYTES": 20, "ELEMENTS_MAX": 2, "WRITES_MAX": 3},
    large_values: {"SHAPES_MAX": 2, "DIRTY_MAX": 6, "PATCH_SPANS_MAX": 2},
    digests: {"RANGE_COUNT": 2, "WALK_COUNT": 4, "LARGE_MAX": 1},
    walks: {"LARGE_ITEMS": 10},
    list_chunks: {"ELEMENTS_MAX": 3},
    queues: {"ELEMENTS_MAX": 3},
    queue_end: {"ELEMENTS_MAX": 3},
    store: {"KEYS_MAX": 2, "LISTED_MAX": 3},
    watching: {"PIECE_BYTES": 600},
}
"""With these, a few small keys take the paths of many large ones."""


class HistoryCase(SynchronousTestCase):
    """Tests that play histories, with small limits."""

    def setUp(self) -> None:
        for module, limits in LIMITS.items():
            for name, value in limits.items():
                self.patch(module, name, value)

    def play(
        self, history: str, shops: int = 1, offices: int = 1, seed: int = 0, **more: str
    ) -> None:
        """Run a history with so many nodes at each end, and settle."""
        Play(shops, offices, seed, **more).run(history)
        self.assertEqual(self.flushLoggedErrors(), [])
