"""
Break one rule of the protocol at a time, to see that the simulator notices.

``python -m tests.simulation.mutations`` patches a copy of the package, runs ``kvs
simulate`` on it, and prints which checker failed after how many histories.  If no
checker notices a broken rule, the exit status is 1: the simulator needs a better check
or a better operation.  Some mutations name an ordinary test, which is run instead.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from tests.simulation.broken_bulk_seals import BULK_SEALS
from tests.simulation.broken_collection import COLLECTION
from tests.simulation.broken_consumer_groups import CONSUMER_GROUPS
from tests.simulation.broken_crdts import MERGES
from tests.simulation.broken_direct_reads import DIRECT_READS
from tests.simulation.broken_early_answers import EARLY_ANSWERS
from tests.simulation.broken_evictions import ABSENCES, EVICTIONS
from tests.simulation.broken_full_disks import FULL_DISKS
from tests.simulation.broken_functions import FUNCTIONS
from tests.simulation.broken_groups import GROUPS
from tests.simulation.broken_hiding import HIDING
from tests.simulation.broken_journal import JOURNAL
from tests.simulation.broken_long_steps import LONG_STEPS
from tests.simulation.broken_majority import MAJORITY
from tests.simulation.broken_pages import PAGES
from tests.simulation.broken_preloads import PRELOADS
from tests.simulation.broken_promises import PROMISES
from tests.simulation.broken_pushes import FRAMES, PACING, SICK_DISKS, SPECULATION
from tests.simulation.broken_queues import QUEUES
from tests.simulation.broken_reads import READS
from tests.simulation.broken_repairs import REPAIRS
from tests.simulation.broken_requests import REQUESTS
from tests.simulation.broken_rules import RULES
from tests.simulation.broken_site_keys import SITE_KEYS
from tests.simulation.broken_site_links import SITE_LINKS
from tests.simulation.broken_sites import SITES
from tests.simulation.broken_steps import STEPS
from tests.simulation.broken_tracking import TRACKING
from tests.simulation.mutation import Mutation
from tests.simulation.rare import history_for
from twisted_kvs.simulation.world.cluster import Died

MUTATIONS = (
    *RULES,
    *REQUESTS,
    *READS,
    *STEPS,
    *LONG_STEPS,
    *MAJORITY,
    *DIRECT_READS,
    *EARLY_ANSWERS,
    *JOURNAL,
    *PROMISES,
    *FULL_DISKS,
    *TRACKING,
    *MERGES,
    *PAGES,
    *HIDING,
    *BULK_SEALS,
    *FUNCTIONS,
    *GROUPS,
    *SITES,
    *SITE_KEYS,
    *SITE_LINKS,
    *PRELOADS,
    *FRAMES,
    *PACING,
    *SPECULATION,
    *SICK_DISKS,
    *QUEUES,
    *CONSUMER_GROUPS,
    *EVICTIONS,
    *ABSENCES,
    *COLLECTION,
    *REPAIRS,
)
PACKAGE = Path(__file__).parents[2] / "twisted_kvs"
NOT_PATCHED = "simulation"
PROGRAM = """
import json, sys, twisted_kvs
assert twisted_kvs.__path__[0] == sys.argv[1], twisted_kvs.__path__
from twisted_kvs.simulation.runner import first_caught
seed, limit = int(sys.argv[2]), int(sys.argv[3])
print(*first_caught(range(seed, seed + limit), *json.loads(sys.argv[4])))
"""


@dataclass(frozen=True, slots=True)
class Caught:
    """What has become of a mutation."""

    mutation: Mutation
    checker: str
    """Empty: it survived."""
    histories: int
    seconds: float

    @property
    def row(self) -> str:
        """One line of the table."""
        found = self.checker or "**nothing**"
        rule, says = self.mutation.rule, self.mutation.says
        return f"| {rule} | {says} | {found} | {self.histories:,} |"


@lru_cache(maxsize=1)
def _read_sources() -> dict[Path, str]:
    return {
        path: path.read_text("utf-8")
        for path in sorted(PACKAGE.rglob("*.py"))
        if NOT_PATCHED not in path.parts
    }


def patched(mutation: Mutation) -> Iterator[tuple[Path, str]]:
    """
    Give the files that a mutation changes, relative to the package, as they become.

    :raises ValueError: if a patch does not fit exactly once.
    """
    texts = dict(_read_sources())
    changed: dict[Path, str] = {}
    for old, new in mutation.patches:
        hits = [path for path, text in texts.items() if old in text]
        count = sum(texts[path].count(old) for path in hits)
        if count != 1:
            raise ValueError(
                f"{mutation}: the code has changed, so adapt tests/simulation/"
                f"broken_*.py: found {count} times, wanted once: {old!r}"
            )
        texts[hits[0]] = changed[hits[0]] = texts[hits[0]].replace(old, new)
    for path, text in changed.items():
        compile(text, str(path), "exec")
        yield path.relative_to(PACKAGE), text


def check(mutation: Mutation, *, seed: int, limit: int, drawn: bool = False) -> Caught:
    """
    Run the simulator, or the test of the mutation, on a copy in which a rule is broken.

    :param drawn: whether histories are drawn even if one was written for the mutation.
    """
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="kvs-mutation-") as directory:
        copy = Path(directory) / "twisted_kvs"
        # With its bytecode: only the patched files are compiled again.
        shutil.copytree(PACKAGE, copy)
        for path, text in patched(mutation):
            (copy / path).write_text(text, "utf-8")
        environment = {**os.environ, "PYTHONPATH": directory, "PYTHONHASHSEED": "0"}
        if mutation.test:
            checker = mutation.test if _fails(mutation.test, directory) else ""
            return Caught(mutation, checker, 0, time.monotonic() - began)
        history = [] if drawn else history_for(mutation)
        given = (
            str(copy),
            str(seed),
            str(limit),
            json.dumps([history, mutation.modes]),
        )
        output = subprocess.run(
            [sys.executable, "-c", PROGRAM, *given],
            env=environment,
            cwd=directory,
            check=True,
            stdout=subprocess.PIPE,
            text=True,
        ).stdout.split()
    checker = output[1] if len(output) > 1 else ""
    return Caught(mutation, checker, int(output[0]), time.monotonic() - began)


def _fails(test: str, directory: str) -> bool:
    """Return whether a test fails with the copy of the package in a directory."""
    path = os.pathsep.join([directory, str(PACKAGE.parent)])
    ran = subprocess.run(
        [sys.executable, "-m", "twisted.trial", test],
        env={**os.environ, "PYTHONPATH": path},
        cwd=directory,
        check=False,
        stdout=subprocess.PIPE,
        text=True,
    )
    # Any other error may only mean that the patch is faulty.
    return any(x in ran.stdout for x in ("[FAIL]", ".Violation: ", ".Difference: "))


def chosen(only: Sequence[str]) -> list[Mutation]:
    """Choose mutations by rule."""
    return [m for m in MUTATIONS if not only or m.rule in only]


def main(arguments: Iterable[str]) -> int:
    """Check all chosen mutations; return the exit status."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n\n")[0])
    parser.add_argument("--only", action="append", default=[], metavar="RULE")
    parser.add_argument("--limit", type=int, default=3000, help="histories for each")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--drawn", action="store_true", help="use no written history")
    parser.add_argument("--list", action="store_true", help="list them, and run none")
    given = parser.parse_args(list(arguments))
    if given.list:
        for mutation in chosen(given.only):
            print(f"{mutation} ({mutation.test})" if mutation.test else mutation)
        return 0
    began = time.monotonic()
    # Else each copy would compile the modules that this process does not import.
    compileall.compile_dir(PACKAGE, quiet=1)
    print(
        "| rule | what is broken | caught by | histories |\n| --- | --- | --- | --- |"
    )
    survived = 0
    with ThreadPoolExecutor(given.jobs) as pool:
        running = [
            pool.submit(check, m, seed=given.seed, limit=given.limit, drawn=given.drawn)
            for m in chosen(given.only)
        ]
        for future in as_completed(running):
            caught = future.result()
            # A crash says that the patch is faulty, not that a checker works.
            survived += caught.checker in {"", Died.__name__}
            print(caught.row, flush=True)
    seconds = time.monotonic() - began
    print(f"\n{len(running)} rules broken, {survived} not caught; {seconds:.0f} s")
    return 1 if survived or not running else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
