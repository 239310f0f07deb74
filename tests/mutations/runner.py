"""
Break one rule of the protocol at a time, to see that a test or a checker notices.

``python -m tests.mutations`` runs the killer of each mutation in the modules
``broken_*.py`` on a patched package.  The exit status is 1 if a mutation survives, or
if its history also fails without the patch.
"""

from __future__ import annotations

import argparse
import compileall
import multiprocessing
import os
import resource
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import replace
from functools import lru_cache, partial
from importlib import import_module
from pathlib import Path

from tests.mutations import killers
from tests.mutations.mutation import (
    History,
    Killer,
    Mutation,
    Outcome,
    Search,
)
from tests.support.sources import PROJECT

PACKAGE = PROJECT / "twisted_kvs"
MODULES: dict[Path, tuple[Mutation, ...]] = {
    path: import_module(f"{__package__}.{path.stem}").MUTATIONS
    for path in sorted(Path(__file__).resolve().parent.glob("broken_*.py"))
}
MUTATIONS = [mutation for module in MODULES.values() for mutation in module]
PRELOADED = (
    killers.__name__,
    "apsw",
    "hypothesis.stateful",
    "klein",
    "prometheus_client",
    "treq",
    "twisted.internet.testing",
    "twisted.trial.unittest",
)
"""Each killer runs in a fork of a process that has imported these modules."""
CPU_S_MAX = 120
"""For one stored killer, since a patch can cause an endless loop."""


@lru_cache(maxsize=1)
def sources() -> dict[str, str]:
    """Return the texts of the modules that a mutation may change, by their paths."""
    paths = set(PACKAGE.rglob("*.py")) - set(PACKAGE.glob("simulation/**/*.py"))
    return {str(path): path.read_text("utf-8") for path in paths}


def patched(mutation: Mutation) -> dict[str, str]:
    """
    Return the new texts of the files that a mutation changes, by their paths.

    :raises ValueError: if a patch does not fit exactly once.
    """
    changed: dict[str, str] = {}
    for old, new in ((mutation.old, mutation.new), *mutation.also):
        texts = sources() | changed
        hits = [path for path, text in texts.items() if old in text]
        count = sum(texts[path].count(old) for path in hits)
        if count != 1:
            raise ValueError(
                f"{mutation}: the code has changed, so adapt tests/"
                f"mutations/broken_*.py: found {count} times, wanted once: {old!r}"
            )
        changed[hits[0]] = texts[hits[0]].replace(old, new)
    return changed


def run(killer: Killer, texts: Mapping[str, str], seeds: range = range(0)) -> Outcome:
    """Run a killer in a new process; see ``killers.run``."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(list(PRELOADED))
    cpu_s = resource.RLIM_INFINITY if isinstance(killer, Search) else CPU_S_MAX
    limit = partial(resource.setrlimit, resource.RLIMIT_CPU, (cpu_s, cpu_s))
    with (
        tempfile.TemporaryDirectory(prefix="kvs-mutation-") as place,
        ProcessPoolExecutor(1, context, limit) as process,
    ):
        future = process.submit(killers.run, killer, texts, seeds, place)
        error = future.exception()
    return Outcome(False, repr(error)) if error else future.result()


def check(mutation: Mutation, seeds: range = range(0)) -> Outcome:
    """
    Return whether its killer catches a mutation.

    A history must also pass without the patch.  The suite shows that for a test.

    :param seeds: those of a search.
    """
    killer = mutation.killer
    outcome = run(killer, patched(mutation), seeds)
    if outcome.caught and isinstance(killer, History) and outcome.seed is not None:
        same = History(killer.operations, seeds=(outcome.seed,), **killer.cluster)
        if failed := run(same, {}).what:
            return Outcome(False, f"{failed}, also without the patch")
    return outcome


def concerned(mutations: Iterable[Mutation], changed: Sequence[str]) -> list[Mutation]:
    """
    Return the mutations whose patched file, own module or test module has changed.

    :param changed: paths relative to the project.
    """
    paths = {PROJECT / name for name in changed}
    edited = [one for path in paths for one in MODULES.get(path, ())]
    modules = tuple(name.removesuffix("py").replace("/", ".") for name in changed)
    return [
        one
        for one in mutations
        if one in edited
        or (isinstance(one.killer, str) and one.killer.startswith(modules))
        or not paths.isdisjoint(map(Path, patched(one)))
    ]


def _parse(arguments: Iterable[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n\n")[0])
    add = parser.add_argument
    add("words", nargs="*", help="only mutations whose description has one of these")
    add("--only", action="append", default=[], metavar="RULE")
    add("--changed", metavar="REV", help="only those that changes since REV concern")
    add("--jobs", type=int, default=2)
    add("--list", action="store_true", help="list them, and run none")
    add("--drawn", action="store_true", help="search drawn histories for new killers")
    add("--seed", type=int, default=1, help="the first one of a search")
    add("--limit", type=int, default=3000, help="the most histories of a search")
    return parser.parse_args(list(arguments))


def main(arguments: Iterable[str]) -> int:
    """Check all chosen mutations; return the exit status."""
    given = _parse(arguments)
    chosen = [
        mutation
        for mutation in MUTATIONS
        if mutation.rule in (given.only or [mutation.rule])
        and any(words in mutation.says for words in given.words or [""])
    ]
    if given.changed:
        command = "git", "diff", "--name-only", "--relative", given.changed, "--"
        names = subprocess.check_output(command, cwd=PROJECT, text=True)
        chosen = concerned(chosen, names.splitlines())
    if given.list:
        for mutation in chosen:
            killer = mutation.killer
            print(f"{mutation} ({killer})" if isinstance(killer, str) else mutation)
        return 0
    if given.drawn:
        chosen = [
            replace(one, killer=Search(*{one.rule} & {"links"})) for one in chosen
        ]
    began = time.monotonic()
    os.environ["PYTHONHASHSEED"] = "0"
    # Else each process would compile what it imports, if Python writes no bytecode.
    for folder in (PACKAGE, PROJECT / "tests"):
        compileall.compile_dir(folder, quiet=1)
    print("| rule | what is broken | caught by |\n| --- | --- | --- |")
    survived, seeds = 0, range(given.seed, given.seed + given.limit)
    with ThreadPoolExecutor(given.jobs) as pool:
        outcomes = pool.map(partial(check, seeds=seeds), chosen)
        for mutation, outcome in zip(chosen, outcomes, strict=True):
            survived += not outcome.caught
            found = outcome.what if outcome.caught else f"**nothing** {outcome.what}"
            print(f"| {mutation.rule} | {mutation.says} | {found} |", flush=True)
    seconds = time.monotonic() - began
    print(f"\n{len(chosen)} rules broken, {survived} not caught; {seconds:.0f} s")
    return 1 if survived or not (chosen or given.changed) else 0
