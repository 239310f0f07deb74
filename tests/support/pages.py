"""
The pages of the documentation, and the commands in them that readers paste.

A mark on a line of its own says where the ``sh`` blocks below it run:
``<!-- run: demo -->``, ``<!-- run: new cluster -->``, ``<!-- run: containers -->`` or
``<!-- run: no, REASON -->``.
A ``json`` or ``text`` block that comes next shows the output, or a part of it; ``...``
in it stands for anything.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from tests.support.sources import PROJECT

PAGES = [
    PROJECT / "README.md",
    PROJECT / "CONTRIBUTING.md",
    PROJECT / "CHANGELOG.md",
    PROJECT / "bench/README.md",
    PROJECT / "docs/index.md",
    *sorted(PROJECT.glob("docs/*/**/*.md")),
]
MARK_OR_BLOCK = re.compile(
    r"^<!-- run: (?P<setting>.*) -->$|^ *```(?P<kind>.*)\n(?P<text>(?s:.*?))^ *```$",
    re.MULTILINE,
)
CHANGING = re.compile(r'v1\.[\w.-]+|\d+\.\d{6}|(?<="node_id":) ?\d+|\s')
"""Not compared: causal payloads, timestamps, node ids and white space."""
ERROR = '"result":"error"'
END = "--- end of block ---"
PASTE_S = 300.0
BLOCK = re.compile(r"^ *```.*?^ *```$", re.DOTALL | re.MULTILINE)
CODE = re.compile(r"(`+)[^`].*?\1")
HEADING = re.compile(r"^#+ +(.+)$", re.MULTILINE)
LINK = re.compile(
    r'\]\(([^)\s]+)|(?:href|src)="([^"]+)"|^\[[^]]+\]: (\S+)', re.MULTILINE
)


class Commands(NamedTuple):
    """One block of commands."""

    place: str
    """Page and line."""
    setting: str
    """The text of its mark; empty if there is none."""
    text: str
    shown: str
    """Their output, as the page shows it; empty if it does not."""


def read_commands(page: Path) -> list[Commands]:
    """Return a page's blocks of commands, from top to bottom."""
    source = page.read_text("utf-8")
    found: list[Commands] = []
    setting = kind = ""
    for part in MARK_OR_BLOCK.finditer(source):
        before, kind = kind, part["kind"] or ""
        if kind == "sh":
            line = source.count("\n", 0, part.start()) + 1
            place = f"{page.name}:{line}"
            found.append(Commands(place, setting, part["text"], ""))
        elif before == "sh" and kind in ("json", "text"):
            found[-1] = found[-1]._replace(shown=part["text"])
        setting = part["setting"] or setting
    return found


def pages_with(setting: str) -> Iterable[list[Commands]]:
    """Yield the blocks for this setting, page by page; skip pages without one."""
    for page in PAGES:
        if found := [each for each in read_commands(page) if each.setting == setting]:
            yield found


def prints(output: str, shown: str) -> bool:
    """Whether an output contains what a page shows."""
    parts = CHANGING.sub("", shown).split("...")
    wanted = ".*".join(map(re.escape, parts))
    return re.search(wanted, CHANGING.sub("", output)) is not None


def paste(
    blocks: Sequence[Commands],
    changes: Mapping[str, str],
    *,
    directory: Path,
    environ: Mapping[str, str],
) -> None:
    """
    Run blocks in one shell, then kill the processes that they left running.

    :param changes: regular expressions and their replacements, applied in this order:
        they give the test its own names and addresses.
    :param directory: where they run; it must not exist.
    :raises AssertionError: if a command fails, or if its output is not what the page
        shows, or has an error that the page does not show.
    """

    def changed(text: str) -> str:
        for old, new in changes.items():
            text = re.sub(old, new, text, flags=re.MULTILINE)
        return text

    script = "".join(f"{changed(block.text)}echo '{END}'\n" for block in blocks)
    directory.mkdir(parents=True)
    output, errors = directory / "output", directory / "errors"
    with output.open("wb") as out, errors.open("wb") as err:
        shell = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=directory,
            env=environ,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=err,
            process_group=0,  # On Linux a new session would lose the CPU priority.
        )
        with suppress(subprocess.TimeoutExpired):
            shell.wait(PASTE_S)
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
    *outputs, rest = output.read_text("utf-8").split(END)
    for block, printed in zip(blocks, outputs, strict=False):
        shown = changed(block.shown)
        report = f"{block.place} shows\n{shown}\nand prints\n{printed}"
        assert prints(printed, shown), report
        assert ERROR not in printed or prints(shown, ERROR), report
    if status := shell.wait():
        tail = errors.read_text("utf-8", "replace")[-2000:]
        raise AssertionError(
            f"{blocks[len(outputs)].place}: status {status}\n{rest}{tail}"
        )


@lru_cache(maxsize=4096)
def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of a page's headings."""
    found: Counter[str] = Counter()
    for heading in HEADING.findall(BLOCK.sub("", page.read_text("utf-8"))):
        text = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", heading).strip().lower()
        found[re.sub(r"[^\w\- ]", "", text).replace(" ", "-")] += 1
    again = {f"{name}-{n}" for name, count in found.items() for n in range(1, count)}
    return again | set(found)


def links(page: Path) -> list[str]:
    """Return a page's links to files of the repository and to headings."""
    text = CODE.sub("", BLOCK.sub("", page.read_text("utf-8")))
    found = ["".join(groups) for groups in LINK.findall(text)]
    return [link for link in found if not re.match(r"[a-z]+:", link)]
