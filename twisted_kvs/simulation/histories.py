"""
Histories, the random sequences of operations and faults that the simulator runs: how
they are drawn from a seed, run, and shrunk to what breaks a guarantee.

A run draws from a random subset of the faults: if all were mixed evenly, the rare
sequences that matter would become even rarer (Groce et al., "Swarm testing", 2012).
Most histories are short, so that many can be run; some are long.
"""

from __future__ import annotations

import gc
import random
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial

from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogPublisher
from zope.interface import implementer

from twisted_kvs.core.settings import Settings

from .draw_order import in_draw_order
from .fault_kinds import DRAW, EXTRA_FAULTS, FAULTS, KEY, NODE, YES_NO, Op, Ops
from .queue_simulation import QueueSimulation
from .simulation import Simulation
from .testbed import OPERATIONS, spell
from .violation import Violation
from .world.sites import Sites

CLIENT = range(3)
MERGING: Ops = {
    "change_crdt": (NODE, DRAW),
    "change_crdts_at_all": (DRAW,),
    "move_crdt_session": (NODE, NODE, DRAW),
    "overwrite_crdt": (NODE, KEY),
}
"""The operations of clients that change CRDTs, with their possible arguments."""
CLIENTS: Ops = {
    **MERGING,
    "put": (CLIENT, NODE, KEY),
    "put_with_ttl": (CLIENT, NODE, KEY, (1, 5, 3600)),
    "get": (CLIENT, NODE, KEY),
    "list": (CLIENT, NODE, KEY),
    "get_with_max_staleness": (CLIENT, NODE, KEY),
    "batch": (CLIENT, NODE, KEY),
    "import_siblings": (CLIENT, NODE, KEY),
    "compare_and_set": (CLIENT, NODE, KEY),
    "race_compare_and_set": (CLIENT, KEY),
    "concurrent_requests": (CLIENT, NODE, KEY),
    "write_at_same_time": (CLIENT, NODE, KEY),
    "read_in_one_turn": (CLIENT, NODE, KEY),
    "write_in_one_turn": (CLIENT, NODE, DRAW),
    "read_own_write": (CLIENT, NODE, KEY),
    "reconnect_and_read": (NODE, KEY),
    "race": (DRAW, KEY, (False, True)),
    "script": (DRAW, (False, True)),
    "publish": (DRAW,),
    "renew": (KEY,),
    "delete": (CLIENT, NODE, KEY),
    "delete_and_compact": (CLIENT, KEY),
    "repeat": (CLIENT, NODE),
    "forget": (CLIENT,),
    "watch": (CLIENT, NODE, YES_NO),
    "advance": ((1, 3, 10, 50, 200, 700, 2500, 5000),),
}
AGAIN = {*CLIENTS, "list_crdts", "busy", "use_any_group"} - {
    "advance",
    "delete_and_compact",
    "reconnect_and_read",
    "watch",
}
"""The names of the client operations that are repeated in the healed cluster at the end
of a run, where no fault excuses a wrong result.  The operations left out take long, or
are seldom excused anyway."""
ALWAYS_AGAIN: tuple[Op, ...] = (
    ("get", 1, 0, 0),
    ("put", 1, 0, 0),
    ("repeat", 1, 1),
    ("repeat", 1, 0),
    ("race_compare_and_set", 0, 0),
    ("write_at_all_nodes", 0),
    ("concurrent_requests", 0, 1, 0),
    ("write_at_same_time", 0, 0, 0),
)
"""The client operations that run in the healed cluster at the end of every run with
faults, so that checkers get cases that no fault excuses.  They stand in for the
requests of scenarios, which are not repeated."""
ORDINARY = Settings(lost_after_s=3.0)
SMALL = Settings(
    delta_part_versions_max=1,
    delta_sessions_max=2,
    fold_versions=1,
    demotion_s=3.5,
    push_batch_versions_max=1,
    push_queue_versions_max=4,
    push_queue_bytes_max=400,
    delta_part_dots_max=1,
    compact_interval_s=0.4,
    leaving_s=6.0,
    lost_after_s=0.7,
    compact_versions=1,
    compact_pause_s=0.001,
    retire_interval_s=0.5,
    graves_min=1,
    writers_kept=1,
)
"""Node settings with limits so small that short simulation runs reach them:
anti-entropy transfers come in many parts, and replication queues overflow."""
SPREAD = Settings(spread=True, lost_after_s=3.0)
"""Settings for simulated nodes that balance load: replicas, too, forward requests to
each other."""
LOCAL = Settings(redis_local=True, lost_after_s=3.0)
"""Node settings with ``KVS_REDIS_LOCAL``: each replica runs its own Redis clients'
commands."""
BRISK = Settings(
    demotion_s=3.5,
    compact_interval_s=0.4,
    leaving_s=3.0,
    lost_after_s=0.7,
    retire_interval_s=0.5,
    writers_kept=1,
)
"""Settings for simulated nodes with short waits, so that compaction drops tombstones
and causal history even in a short run."""
SETTINGS = {
    "ordinary": ORDINARY,
    "small limits": SMALL,
    "spread": SPREAD,
    "local": LOCAL,
    "one copy": replace(BRISK, write_copies=1),
    "brisk": BRISK,
    "brisk and local": replace(BRISK, redis_local=True),
}
FAILED_RUNS_MAX = 400
"""The most simulation runs that are spent on reducing a failing sequence of operations
to a shorter one that still fails."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """
    The plan of one simulation run: seed, cluster size, settings, faults and operations.
    """

    seed: int
    nodes: int
    k: int
    keys: int
    settings: str
    older: bool
    """Whether all simulated nodes start as the previous release instead of the current
    code, so that the run can test upgrades."""
    faults: tuple[str, ...]
    """The names of the kinds of faults that must happen in this simulation run; those
    that its operations do not cause are forced at the end."""
    history: tuple[Op, ...]
    brief: bool = False
    """Whether the simulation run skips the reads and writes of plain values that
    usually follow once its faults have ended, as short runs with CRDTs do."""
    sites: Sites | None = None
    queues: bool = False
    """Whether the clients of this simulation run are producers and consumers of job
    queues, instead of the usual readers and writers of keys."""

    @property
    def kind(self) -> type[Simulation]:
        """
        The class that runs this simulation plan: the one whose clients use job queues,
        or the ordinary one.
        """
        return QueueSimulation if self.queues else Simulation

    @property
    def afterwards(self) -> list[Op]:
        """
        The client operations that the simulation repeats, without waits, after all
        faults have ended.

        A fault can excuse a wrong result; this gives each checker at least about as
        many cases without such an excuse as with one.
        """
        if self.queues:
            # Only some runs take the time to wait for the end of all excuses.
            ops = [(name, self.seed) for name in ("work_queue", "work_off", "line_up")]
            return [] if self.seed % 4 else [*ops]
        again = [op for op in self.history if op[0] in AGAIN]
        if not self.sites and all(op[0] in CLIENTS for op in self.history):
            return []
        if self.sites and self.sites.named:
            # A restart of a site has many races, whose replies need not be local.
            races = 2 + 6 * sum(op[0] == "restart_site" for op in self.history)
            again += [("race", self.seed + n, 0, False) for n in range(races)]
        return [*again, *ALWAYS_AGAIN]

    def lines(self) -> list[str]:
        """
        Return the plan of this simulation run as readable lines: the cluster, then one
        line for each operation.
        """
        head = (
            f"{self.nodes} nodes, K={self.k}, {self.keys} keys, {self.settings}, "
            f"{'of the last release, ' if self.older else ''}seed {self.seed}"
        )
        head += f", {self.sites}" if self.sites else ""
        return [head, *(f"  {spell(op)}" for op in self.history)]

    def code(self) -> str:
        """
        Return Python code that repeats this simulation run, to reproduce a failure.
        """
        return (
            f"{self.kind.__name__}(SETTINGS[{self.settings!r}], seed={self.seed}, "
            f"nodes={self.nodes}, k={self.k}, keys={self.keys}, older={self.older}"
            f"{f', sites={self.sites!r}' if self.sites else ''})"
            f".run({list(self.history)!r}{', brief=True' * self.brief}, "
            f"afterwards={self.afterwards!r})"
        )


def draw(seed: int, allowed: Collection[str] = tuple(FAULTS)) -> Plan:
    """
    Return the plan of a random simulation run, as decided by a seed.

    :param seed: decides everything, together with ``allowed``.
    :param allowed: names of faults.
    """
    rng = random.Random(seed)
    nodes = rng.choice((2, 3, 3, 3, 4, 4, 5))
    k = rng.choice((1, 2, 2, 3, 3, 3))
    keys = rng.choice((1, 1, 2, 3))
    settings = rng.choice(
        ("ordinary", "ordinary", "small limits", "small limits", "spread", "local")
    )
    faults = draw_faults(rng, sorted(allowed), k=k, spare=nodes - k)
    size = rng.choice((8, 12, 12, 18, 18, 25, 25, 60))
    if rng.random() < 0.02:
        size = 200
    history = _draw_history(rng, faults, rng.randint(size // 2, size), allowed)
    if faults and rng.random() < 0.4:
        at = rng.randint(len(history) // 2, len(history))
        history[at:at] = [
            ("suspend_faults",),
            *(
                (n, *map(rng.choice, CLIENTS[n]))
                for n in ("race", "race_compare_and_set")
            ),
        ]
    return Plan(
        seed=seed,
        nodes=nodes,
        k=k,
        keys=keys,
        settings=settings,
        older="updates" in faults,
        faults=faults,
        history=tuple(history),
    )


def draw_merging(seed: int, allowed: Collection[str] = tuple(FAULTS)) -> Plan:
    """
    Return the plan of a short random run with CRDTs and up to four kinds of faults.

    A fault that has no effect by itself is not provoked.
    """
    rng = random.Random(seed)
    nodes = rng.choice((2, 2, 3, 3, 3, 3, 4))
    k = rng.choice((1, 2, 2, 3))
    faults = draw_faults(rng, sorted(allowed), k=k, spare=nodes - k)
    faults = tuple(rng.sample(faults, min(len(faults), 4)))
    able = operations_of(faults, allowed)
    # Scenarios about plain values take long.
    names = [
        name
        for name in in_draw_order(able)
        if is_of(name, "FaultInjector", "CrdtScenarios", "Overload")
        or name in {"readd_on_both_sides", "downgrade"}
    ]
    # The first operation of a fault causes it.
    chosen = [next(n for n in FAULTS[fault].ops if n in names) for fault in faults]
    weights = [5 if is_of(name, "CrdtScenarios") else 1 for name in names]
    chosen += rng.choices(names, weights, k=rng.randint(1, 3)) if names else ()
    usual = {**MERGING, "list_crdts": (NODE, DRAW), "advance": ((1, 3, 50, 700, 2500),)}
    chosen += rng.choices([*usual, "change_crdts_at_all"], k=rng.randint(4, 9))
    rng.shuffle(chosen)
    able |= usual
    history = [
        (name, *map(rng.choice, able[name]))
        for name in ("change_crdts_at_all", *chosen)
    ]
    return Plan(
        seed=seed,
        nodes=nodes,
        k=k,
        keys=rng.choice((1, 1, 2)),
        settings=rng.choice(("brisk", "brisk", "brisk and local", "small limits")),
        older="updates" in faults,
        faults=(),
        history=tuple(history),
        brief=True,
    )


def is_of(operation: str, *parts: str) -> bool:
    """
    Return whether the simulator operation of this name is a method of one of the
    classes named in ``parts``, such as ``FaultInjector``.
    """
    return OPERATIONS[operation].__qualname__.partition(".")[0] in parts


def operations_of(
    faults: Sequence[str], allowed: Collection[str]
) -> dict[str, tuple[Sequence[object], ...]]:
    """
    Return the simulator operations, with their possible arguments, that belong to the
    kinds of faults ``faults``; without those that also need a kind not in ``allowed``.
    """
    able: dict[str, tuple[Sequence[object], ...]] = {}
    for fault in faults:
        able |= FAULTS[fault].ops
        for other, ops in FAULTS[fault].along.items():
            able |= ops if other in allowed else {}
    return able


def draw_faults(
    rng: random.Random, allowed: Sequence[str], *, k: int, spare: int
) -> tuple[str, ...]:
    """
    Choose at random the kinds of faults for a simulation run, among those that can
    happen with ``k`` replicas and ``spare`` proxies.
    """
    if not allowed or rng.random() < 0.05:
        return ()
    share = rng.choice((0.1, 0.2, 0.4))
    drawn = [name for name in allowed if rng.random() < share]
    if not drawn:
        drawn = [rng.choice(allowed)]
    # Needs a proxy.
    if "isolated-proxy" in drawn and (spare < 1 or "k-change" in drawn):
        drawn.remove("isolated-proxy")
    # Damage is found by comparing replicas, so this needs two.
    if "broken-disk" in drawn and (k < 2 or "k-change" in drawn):
        drawn.remove("broken-disk")
    return tuple(drawn)


def _draw_history(
    rng: random.Random, faults: Sequence[str], size: int, allowed: Collection[str]
) -> list[Op]:
    able = {**CLIENTS, **operations_of(faults, allowed)}
    names = in_draw_order(able)
    weights = [rng.choice((1, 1, 2, 4)) for _ in names]
    chosen = rng.choices(names, weights, k=size)
    for fault in faults:
        first = next(iter(FAULTS[fault].ops))
        if first not in chosen:
            chosen.insert(rng.randrange(len(chosen)), first)
    lasting = {next(iter(FAULTS[f].ops)) for f in faults if FAULTS[f].lasts}
    history: list[Op] = []
    for name in chosen:
        history.append((name, *map(rng.choice, able[name])))
        if name in lasting and rng.random() < 0.5:
            history.append(("advance", rng.choice((50, 200, 700))))
    return history


def run(plan: Plan, observe: Callable[[str], None] | None = None) -> Simulation:
    """
    Run the simulation that a plan describes, and return it.

    :param observe: called with a line of text for everything that happens.
    :raises Violation: if a promise was broken.
    :raises FaultMissing: if a planned fault did not happen.
    """
    with _no_failures():
        simulation = plan.kind(
            SETTINGS[plan.settings],
            seed=plan.seed,
            nodes=plan.nodes,
            k=plan.k,
            keys=plan.keys,
            older=plan.older,
            sites=plan.sites,
        )
        if observe is not None:
            _watch(simulation, observe)
        simulation.run(
            plan.history, plan.faults, brief=plan.brief, afterwards=plan.afterwards
        )
    return simulation


def _watch(simulation: Simulation, observe: Callable[[str], None]) -> None:
    def tell(line: str) -> None:
        observe(f"{simulation.cluster.clock.seconds():9.4f} {line}")

    simulation.clients.observe = tell
    simulation.cluster.network.observe = lambda line: tell("  " + line)


@implementer(ILogObserver)
class _Failures:
    """Collects critical errors that nodes log."""

    def __init__(self) -> None:
        self.seen: list[LogEvent] = []

    def __call__(self, event: LogEvent) -> None:
        ours = str(event.get("log_namespace", "")).startswith("twisted_kvs.")
        if ours and event.get("log_level") is LogLevel.critical:
            self.seen.append(event)


@contextmanager
def _no_failures() -> Iterator[None]:
    """Raise a violation if a node logs a critical error in this block."""
    observer = _Failures()
    # No garbage collection meanwhile: it would log errors that nodes of earlier runs
    # have left behind.
    collecting = gc.isenabled()
    gc.disable()
    globalLogPublisher.addObserver(observer)
    try:
        yield
    finally:
        globalLogPublisher.removeObserver(observer)
        if collecting:
            gc.enable()
    if observer.seen:
        event = observer.seen[0]
        raise Violation("errors", str(event.get("log_failure", event)))


def checker_of(plan: Plan) -> str | None:
    """
    Run the simulation that a plan describes, and return the name of the checker or
    exception that fails it; None if it passes.
    """
    try:
        run(plan)
    except Violation as violation:
        return violation.checker
    except Exception as error:
        return type(error).__name__
    return None


def shrunk(history: list[Op], fails: Callable[[list[Op]], bool]) -> list[Op]:
    """
    Shrink a sequence of simulator operations that fails a check: remove those that it
    does not need to fail.
    """
    size = max(1, len(history) // 2)
    while True:
        start = 0
        while start < len(history):
            less = history[:start] + history[start + size :]
            if fails(less):
                history = less
            else:
                start += size
        if size == 1:
            return history
        size //= 2


def shrink(plan: Plan, checker: str) -> Plan:
    """
    Return the plan of a shorter simulation run that fails the same checker as ``plan``.

    Planned faults do not have to happen any more: it is enough that the guarantee is
    broken.
    """
    runs = 0

    def tried(history: list[Op]) -> Plan:
        return replace(plan, faults=(), history=tuple(history))

    def fails(history: list[Op]) -> bool:
        nonlocal runs
        runs += 1
        return runs < FAILED_RUNS_MAX and checker_of(tried(history)) == checker

    if not fails(list(plan.history)):
        return plan
    shorter = tried(shrunk(list(plan.history), fails))
    for simpler in _simpler(shorter):
        plan = simpler(shorter)
        if plan != shorter and runs < FAILED_RUNS_MAX:
            runs += 1
            if checker_of(plan) == checker:
                shorter = plan
    return shorter


def _simpler(plan: Plan) -> Iterator[Callable[[Plan], Plan]]:
    """
    Yield functions that each simplify the plan of a failing run in one way: its
    cluster, or one argument of one operation.
    """
    yield lambda now: replace(now, settings="ordinary")
    yield lambda now: replace(now, keys=1)
    yield lambda now: replace(now, older=False)
    for nodes in range(2, plan.nodes):
        yield partial(_smaller, nodes=nodes)
    every: dict[str, tuple[Sequence[object], ...]] = dict(CLIENTS)
    for fault in (*FAULTS.values(), *EXTRA_FAULTS):
        for ops in (fault.ops, *fault.along.values()):
            every |= ops
    for place, (name, *arguments) in enumerate(plan.history):
        simplest = [values[0] for values in every.get(str(name), ())]
        for which in range(min(len(arguments), len(simplest))):
            yield partial(_with, place=place, which=which + 1, to=simplest[which])


def _smaller(plan: Plan, *, nodes: int) -> Plan:
    return replace(plan, nodes=min(nodes, plan.nodes), k=min(plan.k, nodes))


def _with(plan: Plan, *, place: int, which: int, to: object) -> Plan:
    op = list(plan.history[place])
    op[which] = to
    history = (*plan.history[:place], tuple(op), *plan.history[place + 1 :])
    return replace(plan, history=history)
