"""The chart and the guide agree with the table of libraries in the package."""

from __future__ import annotations

import json
import re

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.keys.libraries import BY_NAME
from twisted_kvs.core.keys.patterns import VARIABLES

from .pages import PROJECT


class TableTests(SynchronousTestCase):
    """A library gets the same patterns, however the cluster is set up."""

    def test_chart(self) -> None:
        """The chart has each library, with its patterns."""
        chart = json.loads((PROJECT / "deploy/chart/files/libraries.json").read_bytes())
        found = {
            name: tuple(tuple(row.get(variable, ())) for variable in VARIABLES)
            for name, row in chart.items()
        }
        self.assertEqual(found, BY_NAME)

    def test_guide(self) -> None:
        """The guide has each library, with its patterns."""
        page = (PROJECT / "docs/guide/jobs.md").read_text("utf-8")
        found: dict[str, object] = {}
        for line in re.findall(r"^\| `\w.*", page, re.MULTILINE):
            names, ids, majority, ordered = (
                tuple(re.findall(r"(?<=[`,])[^`, ]+", cell))
                for cell in line.split("|")[1:5]
            )
            found |= dict.fromkeys(names, (ids, ordered, majority))
        self.assertEqual(found, BY_NAME)
