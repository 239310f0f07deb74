"""A bulk load that outlasts a failing node."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client.results import Loaded
from twisted_kvs.core.errors import BadRequest, KVSError, Unanswered
from twisted_kvs.transfer.loads import resumed_loads

VALUE = b'{"key":"%d","kind":"list"}\n' + b'{"offset":1,"kind":"list"}\n' * 3
TEXT = b"".join(VALUE % n for n in range(20))


class ResumeTests(SynchronousTestCase):
    """The node is a function that fails when it is told to."""

    def send(
        self, size: int, errors: dict[int, KVSError], *, only_new: bool = False
    ) -> list[bytes]:
        """Return the loads that succeed; the tries with some numbers fail midway."""
        self.patch(resumed_loads, "LOAD_BYTES", 200)
        self.patch(resumed_loads, "PAUSE_S", 0)
        stored: list[bytes] = []
        numbers = iter(range(1000))

        def load(pieces: Iterable[bytes]) -> Loaded:
            if error := errors.get(next(numbers)):
                list(islice(pieces, 30))
                raise error
            stored.append(b"".join(pieces))
            return Loaded(stored[-1].count(b"\n"), 0, 0)

        pieces = (TEXT[at : at + size] for at in range(0, len(TEXT), size))
        total = resumed_loads.load_with_retries(
            load, pieces, only_new=only_new, warn=len
        )
        self.assertEqual(total.lines, 80)
        return stored

    def test_whole_values(self) -> None:
        """All lines arrive, and each load begins with the first line of a value."""
        for size in (1, 7, 26, 300):
            stored = self.send(size, dict.fromkeys((0, 2, 3), Unanswered("reset")))
            self.assertEqual(b"".join(stored), TEXT)
            self.assertGreater(len(stored), 2)
            self.assertTrue(all(one.startswith(b'{"key"') for one in stored))

    def test_number_of_a_bad_line(self) -> None:
        """An error counts the lines of earlier loads, too."""
        before = self.send(7, {})[0].count(b"\n")
        bad = {1: BadRequest("line 2: no", at=2)}
        error = self.assertRaises(BadRequest, self.send, 7, bad)
        self.assertEqual((error.at, str(error)), (before + 2, f"line {before + 2}: no"))

    def test_keep(self) -> None:
        """With ``--keep``, a second try would take half a list for an older value."""
        self.assertRaises(Unanswered, self.send, 7, {0: Unanswered("x")}, only_new=True)

    def test_gives_up(self) -> None:
        """A node that stays away ends the import."""
        self.patch(resumed_loads, "RETRY_S", -1)
        self.assertRaises(Unanswered, self.send, 7, {0: Unanswered("x")})
