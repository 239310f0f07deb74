"""One command, one table: ``python -m bench``."""

from __future__ import annotations

import argparse
import json
import os
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from types import FrameType, ModuleType

from twisted_kvs.core.formats.protocol import LAST_RELEASE

from . import (
    against,
    batches,
    catch_up,
    groups,
    growth,
    large_values,
    latency,
    links,
    loading,
    long_steps,
    merging,
    proxies,
    queues,
    redis,
    start,
    tls,
    visibility,
    waiting,
    writes,
)
from .alternatives import release_wheel
from .bytecodes import rows as bytecodes
from .observing import machine_cpu_s, machine_line, system_line
from .processes import NotInstalled, RunFailed, Sandbox
from .publish import TEMPLATES, blocks
from .report import Row, as_json, table, without
from .width import rows as width
from .width.plans import FAMILIES, QUIET_S, Plan, part_names
from .wire import BrokenAnswer

# Each module has ``measure``, a ``Plan`` whose defaults are a full run, and ``QUICK``.
# One may also have the plan ``PUBLISHED``.
MEASUREMENTS = {
    "bytecodes": bytecodes,
    "width": width,
    "latency": latency,
    "waiting": waiting,
    "writes": writes,
    "growth": growth,
    "batches": batches,
    "loading": loading,
    "redis": redis,
    "merging": merging,
    "large-values": large_values,
    "queues": queues,
    "long-steps": long_steps,
    "tls": tls,
    "proxies": proxies,
    "groups": groups,
    "visible": visibility,
    "catch-up": catch_up,
    "start": start,
    "links": links,
}


def parse(arguments: list[str]) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m bench", description="Measure a node and a cluster on loopback."
    )
    parser.add_argument(
        "--quick", action="store_true", help="smaller numbers, a few minutes"
    )
    parser.add_argument(
        "--published",
        action="store_true",
        help="only what the manual shows, including sites",
    )
    parser.add_argument(
        "--only",
        action="extend",
        nargs="+",
        choices=sorted([*MEASUREMENTS, "sites"]),
        metavar="NAME",
        help="only these measurements: %(choices)s",
    )
    parser.add_argument(
        "--against",
        type=_checkout,
        metavar="OTHER",
        help="compare with the directory of another checkout, the version of the last "
        "release, or the Python of another venv, which runs this checkout: in "
        "'bytecodes' or 'width' if --only names them, else in loads of single commands",
    )
    parser.add_argument(
        "--hops",
        action="store_true",
        help="with --against: only its rows with three nodes",
    )
    parser.add_argument(
        "--backlog",
        type=int,
        metavar="JOBS",
        help="how many jobs of 1 kB wait in 'queues' [a million; --quick: 1000]",
    )
    parser.add_argument(
        "--parts",
        nargs="+",
        choices=[*bytecodes.PARTS, *links.PARTS, *part_names()],
        metavar="NAME",
        help="only these parts of 'bytecodes', 'links' or 'width': "
        f"{', '.join([*bytecodes.PARTS, *links.PARTS, *FAMILIES])}; or a job of "
        "'width', such as lists.lindex",
    )
    parser.add_argument(
        "--by",
        choices=bytecodes.BREAKDOWNS,
        help=f"'bytecodes' also lists the {bytecodes.LISTED_MAX} dearest of each part",
    )
    parser.add_argument(
        "--nodes",
        type=int,
        choices=QUIET_S,
        default=1,
        help="how many replicas 'width' uses [%(default)s]",
    )
    parser.add_argument(
        "--pairs",
        type=int,
        choices=range(1, 16),
        metavar="COUNT",
        help="how many pairs of stores run each job of 'width' [3; --quick: 1]",
    )
    parser.add_argument(
        "--shops",
        type=int,
        metavar="COUNT",
        help="how many shops 'links' emulates; their rows are then not judged [1000]",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="all samples, too")
    parser.add_argument(
        "--directory",
        type=Path,
        default=Path(tempfile.gettempdir()),
        help="where stores are made: the disk that counts [%(default)s]",
    )
    return parser.parse_args(arguments)


def _checkout(given: str) -> Path:
    if Path(given, "twisted_kvs", "tap.py").is_file():
        return Path(given).resolve()
    if given == LAST_RELEASE:
        return release_wheel()
    if Path(given).is_file() and os.access(given, os.X_OK):
        # Not resolved: the Python of a venv is a link to one without its packages.
        return Path(given).absolute()
    # Else the installed package would be measured, without a word.
    raise argparse.ArgumentTypeError(
        f"{given} is not a checkout of twisted-kvs, a Python interpreter, or the last "
        f"release, {LAST_RELEASE}"
    )


def _chosen(options: argparse.Namespace) -> Iterator[tuple[str, ModuleType, object]]:
    """Return the measurements to run, each with its name and its plan."""
    if options.against and {"bytecodes", "width"}.isdisjoint(options.only or ()):
        turns = against.QUICK if options.quick else against.Plan()
        turns = replace(turns, checkout=options.against, only_hops=options.hops)
        yield "against", against, turns
    usual = " ".join(blocks(TEMPLATES)).split() if options.published else MEASUREMENTS
    names = options.only or ([] if options.against else usual)
    # Only on request: it needs root.
    extra = {"sites": import_module("bench.sites")} if "sites" in names else {}
    for name, module in (MEASUREMENTS | extra).items():
        if name in names:
            plan = module.QUICK if options.quick else module.Plan()
            if options.published and not options.quick:
                plan = getattr(module, "PUBLISHED", plan)
            if module is width:
                plan = _width_plan(plan, options)
                if options.parts and not plan.parts:
                    continue
            if module is bytecodes:
                plan = replace(plan, checkout=options.against, by=options.by)
            if module is queues and options.backlog:
                plan = replace(plan, backlog=options.backlog)
            if module is links and options.shops:
                fleet = replace(plan.fleet, shops=options.shops, judged=False)
                plan = replace(plan, fleet=fleet)
            if module in (bytecodes, links) and options.parts:
                parts = tuple([one for one in options.parts if one in module.PARTS])
                if not parts:
                    continue
                plan = replace(plan, parts=parts)
            yield name, module, plan


def _width_plan(plan: Plan, options: argparse.Namespace) -> Plan:
    known = part_names()
    return replace(
        plan,
        parts=tuple([one for one in options.parts or plan.parts if one in known]),
        checkout=options.against,
        nodes=options.nodes,
        pairs=options.pairs or plan.pairs,
    )


def main() -> int:
    """Measure and print."""
    options = parse(sys.argv[1:])
    signal.signal(signal.SIGTERM, _end)
    signal.signal(signal.SIGHUP, _end)
    directory = options.directory.resolve()
    machine, system = machine_line(directory), system_line()
    began, busy = time.monotonic(), machine_cpu_s()
    rows: list[Row] = []
    finished: list[str] = []
    failed = False
    try:
        for name, module, plan in _chosen(options):
            print(f"{time.strftime('%X')} {name} ...", file=sys.stderr, flush=True)
            try:
                with Sandbox(parent=directory) as sandbox:
                    rows += module.measure(sandbox, plan)
                finished.append(name)
            except NotInstalled as error:
                rows.append(without(name, f"other rows of {name}", str(error)))
            except (RunFailed, BrokenAnswer, OSError) as error:
                print(f"bench: {name}: {error}", file=sys.stderr)
                failed = True
            run = ("quick run, " if options.quick else "") + _run_line(began, busy)
            # After each measurement, so that an interrupted run keeps its figures.
            if options.json:
                found = {
                    "date": time.strftime("%Y-%m-%d"),
                    "machine": machine,
                    "system": system,
                    "run": run,
                    "quick": options.quick,
                    "measurements": finished,
                    "rows": as_json(rows),
                }
                options.json.write_text(json.dumps(found, indent=2) + "\n")
    except KeyboardInterrupt:
        print("bench: interrupted, everything is stopped", file=sys.stderr)
        return 130
    print(table(rows))
    print(f"\n{machine}\n{system}\n{run}")
    return int(failed)


def _run_line(began: float, busy: float) -> str:
    seconds = time.monotonic() - began
    others = (machine_cpu_s() - busy - _own_cpu_s()) / seconds
    return (
        f"{seconds:.0f} s; what else ran took {max(others, 0):.2f} of the machine's "
        f"{os.cpu_count()} cores"
    )


def _own_cpu_s() -> float:
    spent = 0.0
    for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN):
        used = resource.getrusage(who)
        spent += used.ru_utime + used.ru_stime
    return spent


def _end(number: int, frame: FrameType | None) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
