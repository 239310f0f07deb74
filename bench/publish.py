"""
Write the figures of a run into the manual: ``python -m bench.publish FILE``.

A *block* is the text between ``<!-- bench: NAMES -->`` and ``<!-- end -->``, where the
names are those of its measurements.  ``tables.md`` has the template of each block.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
from pathlib import Path
from typing import Any

from .observing import median
from .report import shown

PROJECT = Path(__file__).parent.parent
PAGES = PROJECT / "docs/reference/performance.md", PROJECT / "README.md"
TEMPLATES = PROJECT / "bench/tables.md"
RATES = PROJECT / "twisted_kvs/transfer/fit/node_rates.py"
RATE_FIELDS = {
    "READS_PER_S": "redis.get_32_1:measured.per_s",
    "WRITES_PER_S": "redis.set_32_1:measured.per_s",
}
"""The figures that ``kvs import --check`` quotes."""
BLOCK = re.compile(r"^<!-- bench: ([^\n]+) -->\n(.*?)^<!-- end -->$", re.M | re.S)
FIELD = re.compile(r"\{(.+?)\}")


class Unpublishable(Exception):
    """A run lacks a figure, or its figures mean nothing."""


def blocks(page: Path) -> dict[str, str]:
    """Return the blocks of a page by their names."""
    return dict(BLOCK.findall(page.read_text("utf-8")))


def rewrite(page: str, templates: dict[str, str], run: dict[str, Any]) -> str:
    """
    Return a page with new figures in each block whose measurements the run has.

    :param run: what ``python -m bench --json`` has written.
    :raises Unpublishable: if the run is a quick one, or lacks a row of such a block.
    """
    if run["quick"]:
        raise Unpublishable("a run with --quick only tests the benchmarks")

    def filled(block: re.Match[str]) -> str:
        names = block[1]
        if not set(names.split()) <= set(run["measurements"]):
            return block[0]
        text = FIELD.sub(lambda field: _text(field[1], names, run), templates[names])
        return f"<!-- bench: {names} -->\n{text}<!-- end -->"

    return BLOCK.sub(filled, page)


def rewrite_rates(module: str, run: dict[str, Any]) -> str:
    """Return the text of ``RATES`` with the figures of a run, if it has them."""
    if "redis" in run["measurements"]:
        for name, field in RATE_FIELDS.items():
            figure = _text(field, "redis", run).replace(",", "_")
            module = re.sub(rf"(?m)^{name} = .*", f"{name} = {figure}", module)
    return module


def _text(field: str, names: str, run: dict[str, Any]) -> str:
    if field == "source":
        return f"*`--only {names}` on {run['date']}: {run['machine']}.*"
    name, _, path = field.partition(":")
    row = next((row for row in run["rows"] if row["name"] == name), None)
    if row is None or row["value"] is None:
        raise Unpublishable(f"the run has no row {name}; is a program missing?")
    if isinstance(text := row["samples"].get(path), str):
        return text
    figure = _sample(row["samples"], path.split(".")) if path else row["value"]
    if figure >= 1000:
        return f"{float(f'{figure:.3g}'):,.0f}"
    return str(figure) if isinstance(figure, int) else shown(figure)


def _sample(samples: Any, path: list[str]) -> float:
    """Follow a path of keys; of a list on the way, take the median."""
    if isinstance(samples, list):
        return median([_sample(one, path) for one in samples])
    figure: float = _sample(samples[path[0]], path[1:]) if path else samples
    return figure


def main() -> None:
    """Rewrite all pages, or none."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.publish",
        description="Write the figures of a run into the manual.",
    )
    parser.add_argument("file", type=Path, help="from python -m bench --json FILE")
    file, templates = parser.parse_args().file, blocks(TEMPLATES)
    try:
        run = json.loads(file.read_text("utf-8"))
        new = {page: rewrite(page.read_text("utf-8"), templates, run) for page in PAGES}
        new[RATES] = rewrite_rates(RATES.read_text("utf-8"), run)
    except (OSError, ValueError, Unpublishable) as error:
        sys.exit(f"bench: {file}: {error}")
    for page, text in new.items():
        page.write_text(text, "utf-8")


if __name__ == "__main__":
    main()
