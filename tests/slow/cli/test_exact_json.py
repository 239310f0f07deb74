"""The commands print JSON values as they were written."""

from __future__ import annotations

import json

from hypothesis import given
from twisted.trial.unittest import SynchronousTestCase

from tests.support.web.drawn_texts import json_values
from twisted_kvs.cli.exact_json import parse_number, to_json
from twisted_kvs.client import Value
from twisted_kvs.client.results import decode_json

NUMBERS = "0 -0 1.0 -1.10 1E2 1e-7 1e400 12345678901234567890.5 12345678901234567890"


def read(text: str) -> Value:
    """Read JSON as a command does."""
    return decode_json(text.encode(), parse_number=parse_number)


class NumberTests(SynchronousTestCase):
    """Numbers that Python would change."""

    def test_numbers(self) -> None:
        """Numbers are printed as they were written, and can be compared as floats."""
        for text in [*NUMBERS.split(), "9" * 5000]:
            value = f'{{"a": [{text}, null]}}'
            self.assertEqual(to_json(read(value)), value)
            self.assertEqual(read(text), float(text))

    def test_integers(self) -> None:
        """The integers of Redis stay integers, whichever encoder writes them again."""
        text = json.dumps([-1, 0, 10**15, 2**63 - 1, -(2**63)])
        self.assertEqual(json.dumps(read(text)), text)

    @given(json_values)
    def test_other_values(self, value: Value) -> None:
        """Other values are printed as Python's ``json`` does it."""
        text = json.dumps(value, ensure_ascii=False)
        self.assertEqual(to_json(read(text)), text)
