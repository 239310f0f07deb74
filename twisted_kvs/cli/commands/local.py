"""
``kvs demo`` and ``kvs simulate``: try a cluster on this machine, or in virtual time.

The demo and the simulator are imported only when they run, so that help and completion
are fast.
"""

from __future__ import annotations

import math
import secrets
import sys
from pathlib import Path
from typing import cast

import click

from twisted_kvs.cli.client_options import flag, one_line_errors
from twisted_kvs.client.connections.nodes import DEMO_NODES, DEMO_PORT
from twisted_kvs.simulation.fault_kinds import FAULTS

DEMO_REPLICAS = 3
DEMO_SHOPS = 2
NODES_MAX = 16
SHRINK_MINUTES = 3
"""
How long the simulator looks for a shorter history after a failure, by default.  This
is enough for a small history, and adds little to a search of half an hour.
"""


@click.command()
@click.option(
    "--nodes",
    "count",
    type=click.IntRange(1, NODES_MAX),
    default=DEMO_NODES,
    show_default=True,
    help="The number of nodes.",
)
@click.option(
    "--replicas",
    type=click.IntRange(1, NODES_MAX),
    default=DEMO_REPLICAS,
    show_default=True,
    help="K: the number of replicas; the other nodes are proxies.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    help="The HTTP port of the first node; the other nodes and then the demo's page "
    "take the next ports.  "
    "Redis clients get the next free ones.  "
    f"[default: {DEMO_PORT}, or the next free ones]",
)
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Where data and logs stay.  [default: a directory that is removed at the end]",
)
@flag(
    "--sites",
    "Divide the nodes between two sites that are a round trip of 80 ms apart.",
)
@flag(
    "--shops",
    "Run a head office and two shops, one node each, whose lines you can cut.",
)
def demo(
    count: int, replicas: int, port: int | None, data_dir: Path | None, **kinds: bool
) -> None:
    """
    Run a cluster on this machine until Ctrl-C.

    Shows its nodes in a browser.  Type "cut 2" to cut node 2 off from the others,
    "heal" to end that, "kill 1" and "start 1" to kill a node and to start it again.
    """
    sites, shops = kinds["sites"], kinds["shops"]
    if shops and (sites or (count, replicas) != (DEMO_NODES, DEMO_REPLICAS)):
        raise click.UsageError(
            "--shops does not go with --nodes, --replicas or --sites"
        )
    count = 1 + DEMO_SHOPS if shops else count
    if port is not None and port + count > 65535:
        raise click.UsageError(
            f"--port {port} leaves no room for {count} nodes and the page"
        )
    if sites and count < 2:
        raise click.UsageError("--sites needs at least 2 nodes")
    # Print before the import, which takes most of the time until the first node starts.
    click.echo(f"starting {count} nodes ..." if count > 1 else "starting a node ...")
    from twisted_kvs.cli.demo.cluster import run_demo
    from twisted_kvs.cli.demo.plan import SHOPS, DemoPlan

    plan = DemoPlan(
        nodes=count,
        replicas=replicas,
        port=port or DEMO_PORT,
        # Do not move the ports if there is a data directory: they are part of the names
        # of its nodes.
        may_move=port is None and data_dir is None,
        directory=data_dir,
        has_sites=sites,
        shops=SHOPS if shops else (),
    )
    with one_line_errors():
        sys.exit(run_demo(plan, echo=click.echo))


_KINDS = "control", "small", "large"
_EXCLUSIVE = (
    *(("small", one) for one in ("large", "groups", "links")),
    ("links", "groups"),
)
_fault_choice = click.Choice(tuple(FAULTS))


@click.command()
@click.option(
    "--runs",
    type=click.IntRange(1),
    help="The number of histories to simulate.  [default: 1000, or as many as "
    "--minutes allow]",
)
@click.option(
    "--seed",
    type=click.IntRange(0),
    help="The seed of the first history; later ones count up.  [default: random]",
)
@click.option(
    "--minutes",
    type=click.FloatRange(0, min_open=True),
    help="Stop after about this many minutes.",
)
@click.option(
    "--shrink-minutes",
    type=click.FloatRange(0),
    default=SHRINK_MINUTES,
    show_default=True,
    help="After a violation, look for a shorter history for about this many minutes at "
    "most.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="The number of processes that simulate in parallel.",
)
@click.option(
    "--only",
    multiple=True,
    type=_fault_choice,
    help="Inject only this fault.  Can be repeated.",
)
@click.option(
    "--without",
    multiple=True,
    type=_fault_choice,
    help="Do not inject this fault.  Can be repeated.",
)
@flag("--no-faults", "Run the clients without any faults.")
@flag("--plain", "Every history has plain values.")
@flag("--merging", "Every history has CRDTs: counters, hashes, sets and sorted sets.")
@flag("--queues", "Every history has job queues: producers and waiting consumers.")
@flag("--evictions", "Every history has a cap, and a cache that fills it.")
@flag("--sites", "Every history has distant sites.")
@flag("--groups", "In every history machines split into groups, and replicas move.")
@flag("--majority", "Every history has clients of majority keys at all nodes.")
@flag(
    "--early", "In every history the primary answers Redis writes before their commit."
)
@flag("--links", "Every history has a head office and shops; each draws the rest.")
@flag(
    "--control", "Every history compares a cluster with one that collects no garbage."
)
@flag(
    "--small",
    "Every history has few nodes, one feature, and faults at its commits and messages.",
)
@flag("--large", "No history is small.")
@flag(
    "--keep-going",
    "Go on after a violation, and end with all failing seeds.",
)
@click.option(
    "--min-judged",
    type=click.IntRange(0, 100),
    default=0,
    metavar="PERCENT",
    help="Fail if a checker has judged less than PERCENT of its cases in large "
    "histories, and excused the rest.",
)
@flag("--faults", "List the faults and exit.", parameter="list_faults")
@click.option(
    "--trace",
    "trace_file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write the trace of a history that broke a guarantee to this file.",
)
def simulate(
    runs: int | None,
    minutes: float | None,
    jobs: int,
    trace_file: Path | None,
    **options: object,
) -> None:
    """
    Test the store: run clusters in virtual time.

    The nodes are real, their clocks, disks and network are simulated, with every fault.
    Each history draws its features, unless flags name them; the flags can be combined.
    A seed decides everything: the same seed is the same history.  Ends with status 1 at
    the first history in which a promise is broken, after looking for a shorter one.
    """
    shrink_minutes = cast(float, options["shrink_minutes"])
    for name, value in ("--minutes", minutes), ("--shrink-minutes", shrink_minutes):
        if value is not None and math.isnan(value):
            raise click.BadParameter("nan is no number", param_hint=name)
    from twisted_kvs.simulation.modes import MODES
    from twisted_kvs.simulation.report import (
        failing_seeds,
        fault_lines,
        summary,
        too_lenient,
        violation,
    )
    from twisted_kvs.simulation.runner import INTERRUPTED, RunOptions, explain, run_all
    from twisted_kvs.simulation.shrinking import ShrinkBudget

    if options["list_faults"]:
        click.echo("\n".join(fault_lines()))
        return
    seed = options["seed"]
    order = RunOptions(
        seed=secrets.randbelow(10**9) if seed is None else cast(int, seed),
        runs=1000 if runs is None and minutes is None else runs,
        seconds=None if minutes is None else 60 * minutes,
        jobs=jobs,
        faults=_enabled_faults(options),
        modes=tuple(name for name in (*MODES, *_KINDS) if options[name]),
        keeps_going=bool(options["keep_going"]),
    )
    if options["control"] and len(order.modes) > 1:
        other = next(name for name in order.modes if name != "control")
        raise click.UsageError(f"--control cannot be combined with --{other}")
    for one, other in _EXCLUSIVE:
        if options[one] and options[other]:
            raise click.UsageError(f"--{one} cannot be combined with --{other}")
    if trace_file is not None:
        # Find out now whether the file is writable, not after hours of simulation.
        _write(trace_file, "")
    click.echo(f"seed {order.seed}")
    result = run_all(order, _tell)
    click.echo("\n".join(summary(result)))
    for broken in result.broken[:1]:
        seed, checker = broken.plan.seed, broken.checker
        _tell(
            f"\nseed {seed} breaks a promise ({checker}): looking for a shorter "
            f"history, for up to {shrink_minutes:g} min or until Ctrl-C"
        )
        shorter, trace = explain(broken, ShrinkBudget(60 * shrink_minutes, _tell))
        click.echo("\n" + "\n".join(violation(shorter, trace, order)))
        if order.keeps_going:
            click.echo("\n" + "\n".join(failing_seeds(result.broken, order)))
        if trace_file is not None:
            _write(trace_file, "\n".join(trace) + "\n")
        sys.exit(1)
    # Remove the empty trace file, unless it is a device or link such as /dev/stdout.
    if trace_file is not None and trace_file.is_file() and not trace_file.is_symlink():
        trace_file.unlink()
    if result.interrupted:
        sys.exit(INTERRUPTED)
    if lenient := too_lenient(result.totals, cast(int, options["min_judged"])):
        click.echo("\n" + "\n".join(lenient))
        sys.exit(1)


def _tell(line: str) -> None:
    click.echo(line, err=True)


def _write(path: Path, text: str) -> None:
    try:
        path.write_text(text, "utf-8")
    except OSError as error:
        raise click.BadParameter(
            f"{path}: {error.strerror}", param_hint="--trace"
        ) from None


def _enabled_faults(options: dict[str, object]) -> tuple[str, ...]:
    """Return the simulator's faults that ``--only`` and ``--without`` leave enabled."""
    only = cast("tuple[str, ...]", options["only"]) or tuple(FAULTS)
    without = cast("tuple[str, ...]", options["without"])
    if options["no_faults"]:
        if options["only"] or without:
            raise click.UsageError("--no-faults leaves none to choose from")
        return ()
    allowed = tuple(name for name in FAULTS if name in only and name not in without)
    if options["only"] and not allowed:
        raise click.UsageError("--only and --without leave no fault")
    return allowed
