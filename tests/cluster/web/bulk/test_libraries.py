"""Libraries of functions as lines of a bulk load."""

from __future__ import annotations

from tests.support.web.bulk.bulk_case import BulkCase, line_of, put, text
from twisted_kvs.transfer.backups.index import SKIPPED, indexed


class LibraryTests(BulkCase):
    """``tests/process/test_copies.py`` sends them along every way."""

    def test_round_trip(self) -> None:
        """``GET /v1/functions`` returns the lines, also that of a deletion."""
        deleted = {"type": "library", "name": "b", "code": None}
        lines = line_of("a"), line_of("b", "g"), deleted, deleted
        self.assert_loaded(self.load(*lines), 3, 1)
        self.connection.send(b"GET", b"/v1/functions")
        self.cluster.advance(1)
        received = self.connection.received()
        assert received is not None
        self.assertEqual(received.json["libraries"], [line_of("a"), deleted])

    def test_only_new(self) -> None:
        """
        A load of only new keys replaces neither a library nor another one's function.
        """
        self.load(line_of("mine"))
        refused = self.load(line_of("mine", "g"), line_of("theirs"), if_none_match="*")
        self.assertEqual(refused.json["msg"], "line 2: Function f already exists")
        self.assertEqual(refused.json["written"], 0)

    def test_bad_lines(self) -> None:
        """The error names the cause."""
        faults: dict[str, dict[str, object]] = {
            "names another library": {"name": "other"},
            "Missing library metadata": {"code": "return 1"},
            "both code and functions": {"functions": []},
            "expected flags": {"functions": [{"name": "f", "flags": ["odd"]}]},
            "latin-1": {"code": "\u20ac", "encoding": "latin-1"},
        }
        for cause, fault in faults.items():
            self.setUp()
            refused = self.load(put("k"), line_of("a") | fault)
            self.assertIn(cause, self.assert_ended(refused, 2, 1))

    def test_under_a_cap(self) -> None:
        """A restore sends the last line of a library, and misses no key for it."""
        last = text(line_of("a", "g"), put("a"))
        with indexed(backups := [text(line_of("a")), last]) as index:
            [stage] = index.phases(0)
            self.assertEqual(list(index.only(stage, backups)), [SKIPPED, last])
            index.find([(0, b"a", 0)])
            self.assertEqual(index.missing(0, restored=True), 0)
