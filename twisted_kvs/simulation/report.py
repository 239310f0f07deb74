"""The output of ``kvs simulate``: the summary, and the report of a broken guarantee."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import itemgetter

from .checks.monitor import CHECKERS
from .control.plans import CONTROL, ComparisonPlan
from .excuses.events import Event
from .fault_kinds import FAULTS, MODE_FAULTS
from .histories import SMALL_HISTORY
from .modes import MODES
from .notation import spell
from .runner import FailedHistory, Result, RunOptions, Totals

TRACE_SHOWN = 40
"""The number of last lines of a trace that the report of a violation prints."""
CASES_MIN = 20
"""``too_lenient`` ignores a checker with fewer cases, or a mode in fewer histories."""
CUT_SHORT = (
    "shrinking was stopped early, so a shorter history may exist; "
    "--shrink-minutes gives it more time"
)


def fault_lines() -> list[str]:
    """Return one line for each kind of fault, with its name and its description."""
    width = max(map(len, FAULTS))
    return [f"{fault.name:<{width}}  {fault.says}" for fault in FAULTS.values()]


def summary(result: Result) -> list[str]:
    """Return the statistics of histories, faults and checkers."""
    totals = result.totals
    rate = totals.histories / result.seconds if result.seconds else 0.0
    events = totals.events
    (slowest_s, slowest), (converged_s, converged) = totals.slowest, totals.converged
    lines = [
        f"{'histories':<28}{totals.histories:>14,}",
        f"{'operations':<28}{totals.operations:>14,}",
        f"{'answers, fresh / stale':<28}"
        f"{events['read fresh'] + events['write fresh']:>14,}"
        f" / {events['read stale'] + events['write stale']:,}",
        f"{'merging commands / joins':<28}"
        f"{events['merging command']:>14,} / {events['joins judged']:,}",
        f"{'mirrored keys / elements':<28}{events['keys mirrored']:>14,}"
        f" / {events['elements moved']:,}, in {events['links have moved data']:,}"
        " histories",
        f"{'messages':<28}{totals.messages:>14,}",
        f"{'virtual hours':<28}{totals.virtual_s / 3600:>14.1f}",
        f"{'slowest answer':<28}{slowest_s:>12.3f} s, seed {slowest}",
        f"{'longest convergence':<28}{converged_s:>12.2f} s, seed {converged}",
        f"{'trace':<28}{totals.trace:>14x}",
        f"{'took':<28}{result.seconds:>12.1f} s, {rate:.0f} histories a second",
        "",
        *mode_lines(totals),
        "",
        f"{'fault':<16}{'in histories':>14}{'times':>14}",
    ]
    for fault in (*FAULTS.values(), *[f for f in MODE_FAULTS if events[f.event]]):
        happened = events[fault.event]
        lines.append(
            f"{fault.name:<16}{totals.planned[fault.name]:>14,}{happened:>14,}"
        )
    return [*lines, "", *verdict_lines(totals)]


def mode_lines(totals: Totals) -> list[str]:
    """Return a table of the histories with each mode, and with each pair of modes."""
    names = list(MODES)
    titles = [f" {'+' + name:>7}" for name in names[:-1]]
    lines = [f"{'mode':<10}{'in histories':>12}{''.join(titles)}"]
    for index, name in enumerate(names):
        cells = [
            f"{totals.pairs[name, other]:>{len(title)},}"
            for other, title in zip(names[:index], titles, strict=False)
        ]
        lines.append(f"{name:<10}{totals.modes[name]:>12,}{''.join(cells)}")
    return lines + [f"{n:<10}{totals.modes[n]:>12,}" for n in (CONTROL, SMALL_HISTORY)]


def too_lenient(totals: Totals, percent: float) -> list[str]:
    """
    Return a complaint for each checker that has judged less than ``percent`` of its
    cases, or has got no case from its mode.  The percentage leaves out small histories,
    which send nearly all their commands into a fault.
    """
    with_cases = {checker.partition(":")[0] for checker in _cases(totals)}
    large = replace(totals, verdicts=totals.verdicts - totals.small_verdicts)
    cases = _cases(large)
    idle = [
        f"{checker} has had no case in {totals.modes[name]:,} histories with --{name}"
        for name, mode in MODES.items()
        for checker in mode.checkers
        if percent and totals.modes[name] >= CASES_MIN and checker not in with_cases
    ]
    return idle + [
        f"{checker} has judged only {int(share)} % of its {cases[checker]:,} cases, "
        f"expected {percent:g} %"
        for checker, share in _shares(large).items()
        if share < percent and cases[checker] >= CASES_MIN
    ]


def _shares(totals: Totals) -> dict[str, float]:
    """Return for each checker the percentage of its cases that it has judged."""
    cases = _cases(totals)
    return {name: 100 * totals.verdicts[name, None] / n for name, n in cases.items()}


def _cases(totals: Totals) -> Counter[str]:
    cases: Counter[str] = Counter()
    for checker, event in sorted(totals.verdicts, key=itemgetter(0)):
        cases[checker] += totals.verdicts[checker, event]
    return cases


def verdict_lines(totals: Totals) -> list[str]:
    """Return a table of each checker's cases, judged percentage and excuses."""
    lines = [f"{'checker':<28}{'cases':>14}{'judged':>9}  excused by"]
    cases = _cases(totals)
    for checker, share in _shares(totals).items():
        counts = [(event, totals.verdicts[checker, event]) for event in Event]
        excused = ", ".join(f"{event} {n:,}" for event, n in counts if n)
        line = f"{checker:<28}{cases[checker]:>14,}{int(share):>7} %  {excused}"
        lines.append(line.rstrip())
    return lines


def violation(
    broken: FailedHistory, trace: Sequence[str], options: RunOptions
) -> list[str]:
    """Return the error, the shrunk history, the end of its trace, and how to run it."""
    left_out = len(trace) - TRACE_SHOWN
    is_checker = broken.checker in (*CHECKERS, CONTROL)
    kind = f"VIOLATION of {broken.checker}" if is_checker else "ERROR"
    headline = [f"{kind}, seed {broken.plan.seed}", broken.what, ""]
    headline += [CUT_SHORT, ""] * broken.is_cut_short
    rerun = f"to run the original history again: {command(options, broken.plan.seed)}"
    if isinstance(broken.plan, ComparisonPlan):
        return [*headline, rerun]
    has_sites = any(one.sites for one in (broken.plan, *broken.plan.shops))
    history = broken.plan.history
    return [
        *headline,
        "shortest history found that breaks the same promise:",
        *broken.plan.lines(),
        "",
        f"end of its trace{f' ({left_out} lines before)' if left_out > 0 else ''}:",
        *trace[-TRACE_SHOWN:],
        "",
        "to run this history again:",
        "from twisted_kvs.simulation.histories import Plan, run",
        "from twisted_kvs.simulation.notation import parse",
        *["from twisted_kvs.simulation.world.sites import Sites"] * has_sites,
        f"run({broken.plan!r})".replace(
            f"history={history!r}", f"history=parse({spell(*history)!r})"
        ),
        rerun,
    ]


def failing_seeds(broken: Iterable[FailedHistory], options: RunOptions) -> list[str]:
    """Return the seeds of all failed histories, in one line for each checker."""
    seeds = defaultdict[str, list[str]](list)
    for one in sorted(broken, key=lambda one: (one.checker, one.plan.seed)):
        seeds[one.checker].append(str(one.plan.seed))
    return [
        "failing seeds, by checker:",
        *(f"{checker}: {' '.join(found)}" for checker, found in seeds.items()),
        f"to shrink one of them: {command(options, 'SEED')}",
    ]


def command(options: RunOptions, seed: int | str) -> str:
    """Return the command line that repeats the history of this seed."""
    words = [f"kvs simulate --runs 1 --seed {seed}"]
    words += [f"--{name}" for name in options.modes]
    missing = [name for name in FAULTS if name not in options.faults]
    if not options.faults:
        words.append("--no-faults")
    elif len(missing) > len(options.faults):
        words += [f"--only {name}" for name in options.faults]
    else:
        words += [f"--without {name}" for name in missing]
    return " ".join(words)
