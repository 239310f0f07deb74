"""What every store promises about lists of keys; a mixin that is run for each."""

from __future__ import annotations

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.unread import LONG_BYTES, START_BYTES, Unread

from .commits import A, B, dots, tombstone, version
from .contract import StorageCase


class ListingsContract(StorageCase):
    """The tests; not run by itself."""

    def listed(self, first: str = "") -> list[tuple[str, list[Dot]]]:
        """List keys and the dots of their versions."""
        return [(key, dots(siblings)) for key, siblings in self.storage.listed(first)]

    def test_keys_come_in_the_order_of_utf_8(self) -> None:
        """Keys are sorted by their UTF-8 bytes, from the given one on."""
        keys = ["\U0001f600", "\uffee", "b", "a/1", "a", "ä", "a!", "B"]
        for counter, key in enumerate(keys, 1):
            self.put(version(A, counter, key))
        found = [key for key, _ in self.listed()]
        self.assertEqual(found, sorted(keys, key=str.encode))
        self.assertEqual([key for key, _ in self.listed("a!")], found[2:])
        self.assertEqual([key for key, _ in self.listed("a!\0")], found[3:])

    def test_names_alone(self) -> None:
        """A page of names has each key once, also one with siblings."""
        self.put(*[version(A, n, key) for n, key in enumerate("dcba", 1)])
        self.put(version(B, 1, "b"))
        self.assertEqual(self.storage.keys("a\0", 2), ["b", "c"])

    def test_list_shows_the_antichains(self) -> None:
        """A list has all siblings of a key, and no version that was replaced."""
        self.put(version(A, 1, "k"), version(B, 1, "k"), version(A, 2, "l"))
        self.put(version(A, 3, "l", past={A: 2}), remove=[(A, 2)])
        self.assertEqual(self.listed(), [("k", [(A, 1), (B, 1)]), ("l", [(A, 3)])])

    def test_values_can_be_left_out(self) -> None:
        """Without values, only the shortest are read; others can be loaded."""
        lengths = START_BYTES, START_BYTES + 1, LONG_BYTES + 1
        values = [b"1" * length for length in lengths]
        self.put(*[version(A, n, f"{n}", value=v) for n, v in enumerate(values, 1)])
        self.put(tombstone(A, 4, "4"))
        found = [one for _, [one] in self.storage.listed("", values=False)]
        self.assertEqual([found[0].value, found[3].value], [values[0], None])
        for one, value in zip(found[1:3], values[1:], strict=True):
            assert isinstance(one.value, Unread)
            self.assertEqual((one.length, one.value.start), (len(value), values[0]))
            self.assertEqual(self.storage.load(one).value, value)
        self.assertEqual(self.storage.versions("2")[0].value, values[1])

    def test_stage_is_listed_when_it_is_valid(self) -> None:
        """A list has the versions of a stage only when that stage is valid."""
        self.put(version(A, 1, "b"))
        self.stage(1, version(B, 1, "a"), version(B, 2, "b", past={A: 1}))
        shown = [found for found in self.listed() if found[1]]
        self.assertEqual(shown, [("b", [(A, 1)])])
        self.finish(self.commits.validate(1, {}))
        self.assertEqual(self.listed(), [("a", [(B, 1)]), ("b", [(B, 2)])])

    def test_list_may_be_left_early(self) -> None:
        """A list that was not read to its end does not get in the way of commits."""
        self.put(*(version(A, counter, f"{counter}") for counter in range(1, 9)))
        found = self.storage.listed("")
        self.assertEqual(next(found)[0], "1")
        del found
        self.put(version(A, 9, "0"))
        self.assertEqual(self.listed()[0][0], "0")
