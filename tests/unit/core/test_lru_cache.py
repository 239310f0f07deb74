"""The cache of what was used lately."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.lru_cache import LruCache

BYTES_MAX = 20


class LruCacheTests(SynchronousTestCase):
    """``LruCache``."""

    def setUp(self) -> None:
        """Cache texts by their length."""
        self.cache: LruCache[int, str] = LruCache(
            BYTES_MAX, size=lambda _, text: len(text)
        )

    @given(st.lists(st.tuples(st.integers(0, 5), st.text("ab", max_size=12))))
    def test_a_value_is_the_last_one_or_none(
        self, steps: list[tuple[int, str]]
    ) -> None:
        """Whatever is dropped, an overwritten value never comes back."""
        self.setUp()
        last: dict[int, str] = {}
        for key, text in steps:
            self.cache.put(key, text)
            last[key] = text
            for known, expected in last.items():
                self.assertIn(self.cache.get(known), (None, expected))
            held = {**self.cache._old, **self.cache._young}
            self.assertLessEqual(sum(map(len, held.values())), BYTES_MAX)

    def test_what_is_used_stays(self) -> None:
        """A value that is read again and again outlives all others."""
        self.cache.put(0, "kept")
        for number in range(1, 50):
            self.cache.put(number, "text")
            self.assertEqual(self.cache.get(0), "kept")
        self.assertIsNone(self.cache.get(1))

    def test_discard(self) -> None:
        """Old and young entries go, and the others stay."""
        cache = LruCache[str, int](10, size=lambda _, size: size)
        for key, size in ("a", 4), ("b", 2), ("c", 2):
            cache.put(key, size)
        cache.discard([*"abd"])
        self.assertEqual(cache.missing("abcd"), [*"abd"])

    def test_clear(self) -> None:
        """Nothing is left."""
        self.cache.put(0, "a")
        self.cache.clear()
        self.assertIsNone(self.cache.get(0))
