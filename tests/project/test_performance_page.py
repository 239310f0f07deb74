"""The manual's figures are written from a run of the benchmarks."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from bench.load import Outcome
from bench.pairs import Pairs
from bench.publish import (
    FIELD,
    PAGES,
    RATE_FIELDS,
    RATES,
    TEMPLATES,
    Unpublishable,
    blocks,
    rewrite,
    rewrite_rates,
)
from bench.report import Row, as_json, row, without
from twisted_kvs.transfer.fit import node_rates

PERFORMANCE, README = PAGES
PAGE = """\
Before.
<!-- bench: redis -->
old
<!-- end -->
<!-- bench: redis sites -->
kept
<!-- end -->
After.
"""
TEMPLATE = {"redis": "| {redis.set} | {redis.set:measured.per_s} |\n{source}\n"}


def run_with(row: Row) -> dict[str, Any]:
    """Return a run of the measurement ``redis``."""
    return {
        "date": "2026-01-02",
        "machine": "2 cores",
        "quick": False,
        "measurements": ["redis"],
        "rows": as_json([row]),
    }


def outcomes(*rates: float) -> list[Outcome]:
    """Return turns that differ only in their rates."""
    return [
        Outcome(per_s=rate, cpu_us=1, p50_ms=1, p99_ms=1, generator_cores=0)
        for rate in rates
    ]


def figures(page: Path) -> dict[str, str]:
    """Return what a page shows for each field of its templates."""
    found: dict[str, str] = {}
    templates = blocks(TEMPLATES)
    for names, text in blocks(page).items():
        for line in templates[names].splitlines():
            parts = FIELD.split(line)
            form = "(.+?)".join(map(re.escape, parts[::2]))
            if shown := re.search(f"^{form}$", text, re.MULTILINE):
                found.update(zip(parts[1::2], shown.groups(), strict=True))
    return found


class PublishTests(SynchronousTestCase):
    """``python -m bench.publish`` changes only what was measured."""

    def setUp(self) -> None:
        pairs = Pairs(outcomes(4000, 4321, 9000), outcomes(*[20_000] * 3), "Redis")
        self.measured = run_with(pairs.rate("redis.set", "SET"))

    def test_rewrite(self) -> None:
        """A table gets medians, command, date and machine; all other text stays."""
        new = "| 0.22 | 4,320 |\n*`--only redis` on 2026-01-02: 2 cores.*"
        self.assertEqual(
            rewrite(PAGE, TEMPLATE, self.measured), PAGE.replace("old", new)
        )

    def test_a_sample_may_be_a_text(self) -> None:
        found = row("redis.set", "SET", 1, samples={"worst_job": "KEYS"})
        new = rewrite(PAGE, {"redis": "{redis.set:worst_job}\n"}, run_with(found))
        self.assertEqual(new, PAGE.replace("old", "KEYS"))

    def test_rates(self) -> None:
        """The package gets the rates that ``kvs import --check`` quotes."""
        rows = [
            Pairs(outcomes(rate), outcomes(1), "Redis").rate(f"redis.{name}_32_1", name)
            for name, rate in (("get", 31_234), ("set", 7000))
        ]
        new = rewrite_rates(RATES.read_text(), self.measured | {"rows": as_json(rows)})
        self.assertIn("\nREADS_PER_S = 31_200\nWRITES_PER_S = 7_000\n", new)

    def test_quick_run(self) -> None:
        """The figures of a quick run are not published."""
        with self.assertRaisesRegex(Unpublishable, "--quick"):
            rewrite(PAGE, TEMPLATE, self.measured | {"quick": True})

    def test_missing_row(self) -> None:
        """A table is not published with a hole; the error names the row."""
        for name in "redis.set", "redis.other":
            with self.assertRaisesRegex(Unpublishable, r"no row redis\.set"):
                rewrite(PAGE, TEMPLATE, run_with(without(name, "SET", "redis-server")))


class PageTests(SynchronousTestCase):
    """Each figure has one source."""

    def test_each_table_is_generated(self) -> None:
        """Each table has a template, and each template has one place."""
        self.assertEqual(
            sorted([*blocks(PERFORMANCE), *blocks(README)]), sorted(blocks(TEMPLATES))
        )
        self.assertEqual(
            PERFORMANCE.read_text("utf-8").count("\n|"),
            "\n".join(["", *blocks(PERFORMANCE).values()]).count("\n|"),
        )

    def test_headline(self) -> None:
        """The README's figures are those of the page."""
        [names] = blocks(README)
        fields, page = FIELD.findall(blocks(TEMPLATES)[names]), figures(PERFORMANCE)
        self.assertEqual(figures(README), {field: page[field] for field in fields})

    def test_check(self) -> None:
        """``kvs import --check`` quotes the figures of the page."""
        page = figures(PERFORMANCE)
        for name, field in RATE_FIELDS.items():
            self.assertEqual(f"{getattr(node_rates, name):,}", page[field])
