"""
Runs many histories, in one or several processes, and adds up the results.

Invariant: a history depends only on its seed, the given modes and the allowed faults:
not on the histories before it, and not on the process that runs it.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
import signal
import threading
import time
import traceback
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count, islice, permutations
from random import Random
from types import FrameType
from typing import TypeAlias

from twisted.logger import globalLogBeginner

from .control.comparison import Comparison, compare
from .control.plans import CONTROL, ComparisonPlan, draw_comparison
from .drawing import draw
from .excuses.events import Event
from .fault_kinds import FAULTS, MODE_FAULTS
from .flush_drawing import with_flushes
from .histories import SMALL_HISTORY, Plan, run
from .link_drawing import draw_links
from .modes import LINKS
from .shrinking import PROGRESS_EVERY_S, ShrinkBudget, shrink, shrink_comparison
from .simulation import Simulation
from .small_histories import draw_small
from .violation import checker_name
from .world.cluster import SimulatedCluster
from .world.disk import remove_disks

BATCH = 5
"""The number of histories that a worker process runs before it reports."""
LARGE_HISTORY = "large"
"""The flag that leaves out the small histories."""
LARGE_EVERY = 8
"""
One in this many seeds has a large history.  The small and the large histories then
take about the same time in total.
"""
COMPARISON_SHARE = 0.1
"""The fraction of large histories that are comparisons, if no mode is given.  They
take about a fifth of the time."""
LINKS_SHARE = 0.08
"""The fraction of large histories that have links, if no mode is given."""
TRACE_LINES_MAX = 100_000
INTERRUPTED = 128 + signal.SIGINT
"""Exit status after Ctrl-C."""

Longest: TypeAlias = tuple[float, int]
"""The maximum of a duration in seconds, and the seed of the history that had it."""


@dataclass(slots=True)
class Totals:
    """Statistics summed over many histories."""

    histories: int = 0
    operations: int = 0
    messages: int = 0
    virtual_s: float = 0.0
    slowest: Longest = (0.0, 0)
    converged: Longest = (0.0, 0)
    """Longest time until a cluster had converged."""
    planned: Counter[str] = field(default_factory=Counter)
    """How many histories had each kind of fault.  If a history plans its faults,
    only the planned ones count."""
    modes: Counter[str] = field(default_factory=Counter)
    """How many histories had each mode."""
    pairs: Counter[tuple[str, str]] = field(default_factory=Counter)
    """How many histories had each pair of modes, in both orders."""
    events: Counter[str] = field(default_factory=Counter)
    verdicts: Counter[tuple[str, Event | None]] = field(default_factory=Counter)
    """The sum of ``Verdicts.counts``."""
    small_verdicts: Counter[tuple[str, Event | None]] = field(default_factory=Counter)
    """The part of ``verdicts`` that comes from small histories."""
    trace: int = 0
    """A hash of all messages; the same seeds must give the same hash."""

    def add(self, plan: Plan, simulation: Simulation) -> None:
        self._add_cluster(plan.seed, simulation.cluster, simulation.operations)
        self.slowest = max(self.slowest, (simulation.monitor.slowest_s, plan.seed))
        self.converged = max(self.converged, (simulation.converged_s, plan.seed))
        happened = [
            name for name, fault in FAULTS.items() if simulation.events[fault.event]
        ]
        self.planned.update(plan.faults or happened)
        self.planned.update(f.name for f in MODE_FAULTS if simulation.events[f.event])
        self.modes.update(plan.modes)
        self.pairs.update(permutations(plan.modes, 2))
        self.events.update(simulation.events)
        self.verdicts.update(counts := simulation.monitor.verdicts.counts)
        self.small_verdicts.update(counts if SMALL_HISTORY in plan.modes else ())

    def add_comparison(self, plan: ComparisonPlan, comparison: Comparison) -> None:
        self._add_cluster(plan.seed, comparison.tested.cluster, len(plan.commands))
        self.modes[CONTROL] += 1
        self.verdicts.update(comparison.verdicts)

    def _add_cluster(self, seed: int, cluster: SimulatedCluster, ops: int) -> None:
        self.histories += 1
        self.operations += ops
        self.messages += cluster.network.traffic.messages
        self.virtual_s += cluster.clock.seconds()
        self.trace ^= zlib.crc32(f"{seed} {cluster.network.traffic.trace}".encode())

    def join(self, other: Totals) -> None:
        self.histories += other.histories
        self.operations += other.operations
        self.messages += other.messages
        self.virtual_s += other.virtual_s
        self.slowest = max(self.slowest, other.slowest)
        self.converged = max(self.converged, other.converged)
        self.planned.update(other.planned)
        self.modes.update(other.modes)
        self.pairs.update(other.pairs)
        self.events.update(other.events)
        self.verdicts.update(other.verdicts)
        self.small_verdicts.update(other.small_verdicts)
        self.trace ^= other.trace


@dataclass(frozen=True, slots=True)
class FailedHistory:
    """A failed history, the checker that it failed, and the error message."""

    plan: Plan | ComparisonPlan
    checker: str
    what: str
    is_cut_short: bool = False
    """Whether shrinking has stopped before it had tried all shorter histories."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """The options of ``kvs simulate``."""

    seed: int
    runs: int | None
    """The number of histories; None: go on until the time is up."""
    seconds: float | None = None
    jobs: int = 1
    faults: tuple[str, ...] = tuple(FAULTS)
    modes: tuple[str, ...] = ()
    """The flags: modes that every history has, its size, or only ``CONTROL``."""
    keeps_going: bool = False
    """Whether to go on after a history has broken a promise."""


@dataclass(slots=True)
class Result:
    """The outcome of ``kvs simulate``."""

    totals: Totals = field(default_factory=Totals)
    broken: list[FailedHistory] = field(default_factory=list)
    seconds: float = 0.0
    interrupted: bool = False


def run_all(options: RunOptions, tell: Callable[[str], None]) -> Result:
    """
    Run histories until all are done, the time is up, or one breaks a promise.

    Ctrl-C ends it after the histories under way; a second Ctrl-C ends it at once.

    :param tell: called with lines of progress.
    """
    _prepare_process()
    began = reported_at = time.monotonic()
    result = Result()

    def interrupt() -> None:
        result.interrupted = True

    with _interruptible(tell, interrupt):
        for totals, broken in _outcomes(options):
            result.totals.join(totals)
            result.broken += broken
            now = time.monotonic()
            result.seconds = now - began
            if now - reported_at >= PROGRESS_EVERY_S:
                reported_at = now
                rate = result.totals.histories / result.seconds
                tell(f"{result.totals.histories:,} histories, {rate:.0f} a second")
            for failed in broken:
                tell(f"seed {failed.plan.seed} breaks a promise: {failed.what:.200}")
            if broken and not options.keeps_going:
                break
            if options.seconds is not None and now - began >= options.seconds:
                break
            if result.interrupted:
                break
    return result


@contextmanager
def _interruptible(
    tell: Callable[[str], None], stop: Callable[[], None]
) -> Iterator[None]:
    """
    Turn Ctrl-C into a call of ``stop``.

    KeyboardInterrupt inside a history would look like an error of its nodes.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    presses = 0

    def pressed(number: int, frame: FrameType | None) -> None:
        nonlocal presses
        presses += 1
        if presses > 1:
            _quit(INTERRUPTED)
        stop()
        tell("interrupted: finishing the histories under way; Ctrl-C again to quit now")

    old_sigint = signal.signal(signal.SIGINT, pressed)
    old_sigterm = signal.signal(signal.SIGTERM, _terminate)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, old_sigint)
        signal.signal(signal.SIGTERM, old_sigterm)


def _terminate(number: int, frame: FrameType | None) -> None:
    _quit(128 + number)


def _quit(status: int) -> None:
    remove_disks()
    os._exit(status)


def _batches(options: RunOptions) -> Iterator[range]:
    for start in count(options.seed, BATCH):
        end = start + BATCH
        if options.runs is not None:
            end = min(end, options.seed + options.runs)
        if start >= end:
            return
        yield range(start, end)


def _outcomes(options: RunOptions) -> Iterator[tuple[Totals, list[FailedHistory]]]:
    if options.jobs == 1:
        for seeds in _batches(options):
            yield run_seeds(seeds, options)
        return
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(options.jobs, context, initializer=init_worker) as pool:
        batches = _batches(options)
        under_way: set[Future[tuple[Totals, list[FailedHistory]]]] = set()
        try:
            while True:
                for seeds in islice(batches, 2 * options.jobs - len(under_way)):
                    under_way.add(pool.submit(run_seeds, seeds, options))
                if not under_way:
                    return
                done, under_way = wait(under_way, return_when=FIRST_COMPLETED)
                for future in done:
                    yield future.result()
        finally:
            pool.shutdown(wait=True, cancel_futures=True)


def init_worker() -> None:
    """Initialize a worker process: it ignores Ctrl-C, and ends when its parent ends."""
    # Ctrl-C reaches all processes of the terminal; the parent decides when to stop.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, _terminate)
    _prepare_process()
    parent = multiprocessing.parent_process()
    assert parent is not None

    def end() -> None:
        parent.join()
        _quit(1)

    threading.Thread(target=end, daemon=True).start()


def _prepare_process() -> None:
    """Discard log events, and exempt the existing objects from garbage collection."""
    # Begin logging to nowhere: until then Twisted keeps each event, and with it the
    # event's node and open files.
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    gc.collect()
    gc.freeze()


def plan_of(seed: int, order: RunOptions) -> Plan | ComparisonPlan:
    """Return the history of a seed: small, large, or a comparison with a control."""
    modes = [name for name in order.modes if name not in (SMALL_HISTORY, LARGE_HISTORY)]
    if SMALL_HISTORY in order.modes or (seed % LARGE_EVERY and not order.modes):
        return with_flushes(draw_small(seed, modes, order.faults), order.faults)
    is_linked = (
        not modes and Random(f"{LINKS.name} or not {seed}").random() < LINKS_SHARE
    )
    if LINKS.name in modes or is_linked:
        return draw_links(seed, modes, order.faults)
    may_compare = not modes and "partition" in order.faults
    is_drawn = may_compare and Random(f"{CONTROL} {seed}").random() < COMPARISON_SHARE
    if is_drawn or CONTROL in order.modes:
        return draw_comparison(seed, order.faults)
    return with_flushes(draw(seed, modes, order.faults), order.faults)


def run_seeds(
    seeds: Iterable[int], options: RunOptions
) -> tuple[Totals, list[FailedHistory]]:
    """Run the history of each seed; return the statistics, and those that failed."""
    totals, broken = Totals(), []
    for seed in seeds:
        plan = plan_of(seed, options)
        try:
            if isinstance(plan, Plan):
                totals.add(plan, run(plan))
            else:
                totals.add_comparison(plan, compare(plan))
        except Exception as error:
            broken.append(FailedHistory(plan, checker_name(error), _message_of(error)))
            if not options.keeps_going:
                break
    gc.collect()
    return totals, broken


def _message_of(error: Exception) -> str:
    if isinstance(error, AssertionError):
        return str(error)
    return "".join(traceback.format_exception(error))


def explain(
    broken: FailedHistory, budget: ShrinkBudget
) -> tuple[FailedHistory, list[str]]:
    """
    Shrink a failed history to a short one that fails the same checker, and trace it.

    Ctrl-C ends the shrinking after the try under way; a second Ctrl-C quits at once.

    :returns: the short history, and a line for everything that happens in it.
    """
    trace: list[str] = []

    def observe(line: str) -> None:
        if len(trace) < TRACE_LINES_MAX:
            trace.append(line)

    plan, message = broken.plan, broken.what
    with _interruptible(budget.tell, budget.end):
        try:
            if isinstance(plan, Plan):
                run(plan := shrink(plan, broken.checker, budget), observe)
            else:
                compare(plan := shrink_comparison(plan, budget), observe)
        except Exception as error:
            message = _message_of(error)
    return FailedHistory(plan, broken.checker, message, budget.is_cut_short), trace
