"""
Checks that a cluster replies as a control cluster without garbage collection does.

Messages take different times in the two clusters.  The replies are still equal, because
a key gets one command at a time, each side converges before the next round, and values
expire only between the rounds.

Two checks need no control, and so find bugs that both clusters have: listings name
the keys that exist, and an evicted collection is whole or gone.

Rules: R9, delete; R32, join; R47, pages; R55, early answers.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

from twisted_kvs.core.crdt.contents import is_paged
from twisted_kvs.core.settings import MIB, PageSize, Settings
from twisted_kvs.simulation.checks.errors import no_failures
from twisted_kvs.simulation.excuses.events import Event
from twisted_kvs.simulation.histories import BRISK
from twisted_kvs.simulation.knobs import turned
from twisted_kvs.simulation.violation import Violation, checking

from .driven_cluster import PROMPT_S, TICK_S, DrivenCluster
from .forgetting import ForgottenEvictions
from .plans import (
    CONTROL,
    FAILOVER_S,
    GROWING,
    REPLICAS,
    Command,
    ComparisonPlan,
    Phase,
    Profile,
    Round,
    reads_of,
)

CAP_BYTES = 4 * MIB
"""
The ``maxmemory`` of the nodes.  It is far above the size of the data, so that only
the plan causes evictions, and the Bloom filter of evicted keys has no false positives.
"""
COMMIT_MS = 20
"""``KVS_REDIS_COMMIT_MS`` of every third tested cluster; well within ``PROMPT_S``."""
_BUDGET = "replication.compaction.absence.EVICTIONS_SHARE"
_MISSING = -2
"""The expiry of a key that does not exist."""
_COMPACTED_S = 4
_Replies: TypeAlias = Mapping[Command, object]


class Difference(Violation):
    """A wrong reply; the message has the faults and the commands of its key."""

    def __init__(self, key: str, what: str) -> None:
        super().__init__(CONTROL, what)
        self.key = key


def compare(
    plan: ComparisonPlan, observe: Callable[[str], None] | None = None
) -> Comparison:
    """
    Run a plan, and return its comparison.

    :param observe: called with a line for each phase and command, and for each
        message of the tested cluster.
    :raises Violation: at the first wrong reply.
    """
    usual = BRISK
    if plan.profile in {Profile.EVICTION, Profile.FORGETTING}:
        usual = replace(usual, data_bytes_max=CAP_BYTES, eviction_policy="allkeys-lru")
    share = CAP_BYTES // 100 if plan.profile is Profile.FORGETTING else 1
    knobs = (*plan.knobs, (_BUDGET, share))
    with no_failures(), turned(knobs, usual) as settings, checking(CONTROL):
        comparison = Comparison(plan, settings, observe)
        comparison.run()
    return comparison


class Comparison:
    """A tested cluster and its control."""

    def __init__(
        self,
        plan: ComparisonPlan,
        settings: Settings,
        observe: Callable[[str], None] | None,
    ) -> None:
        self._plan, self._observe, whole = plan, observe, settings
        if plan.page_items:
            settings = replace(settings, page_size=PageSize(items=plan.page_items))
        control = whole if plan.profile is Profile.PAGES else settings
        if plan.seed % 3 == 0:
            settings = replace(settings, redis_commit_ms=COMMIT_MS)
        self.tested = DrivenCluster(plan, settings)
        self.control = DrivenCluster(plan, replace(control, compacts=False))
        self._both = self.tested, self.control
        if observe:
            self.tested.cluster.network.observe = observe
        self.verdicts: Counter[tuple[str, Event | None]] = Counter()
        self._now, self._has_ended = 0.0, False
        self._log: list[tuple[str, str]] = []
        """Pairs of a key and a line; for a fault the key is empty."""
        self._keys: dict[str, Event | None] = {}
        """
        The keys used so far, each with the excuse, if any, that has ended its
        comparison.
        """
        self._expiring = {one.key for one in plan.commands if "@" in one.arguments}
        self._forgotten = ForgottenEvictions()
        self._shown_with: dict[tuple[str, str], set[str]] = {}
        """For each key and item: the items that its writer showed with it."""

    def run(self) -> None:
        for step in (*self._plan.steps, Phase()):
            if isinstance(step, Phase):
                self._enter(step)
            else:
                self._play(step)
        self._settle(_COMPACTED_S)
        self._has_ended = True
        self._read_all()
        # Restart and read again: caches can hide what compaction has done to a store.
        self._enter(Phase(restarts=REPLICAS))

    def _log_line(self, key: str, text: object) -> None:
        self._log.append((key, f"{self._now:7.2f} {text}"))
        if self._observe:
            self._observe(self._log[-1][1])

    def _fail(self, key: str, problem: str) -> None:
        lines = [line for of, line in self._log if of in {"", key}]
        headline = f"after {self._now} s, {problem}", str(self._plan)
        raise Difference(key, "\n".join([*headline, *lines]))

    def _must_check(self, part: str, excuse: Event | None) -> bool:
        self.verdicts[f"{CONTROL}: {part}", excuse] += 1
        return excuse is None

    def _settle(self, pause_s: float = 0) -> None:
        """Let both clusters converge, and advance them to the same tick."""
        for driven in self._both:
            driven.settle()
        latest = max(self._now + pause_s, *[driven.now for driven in self._both])
        self._now = (math.floor(latest / TICK_S) + 1) * TICK_S
        for driven in self._both:
            driven.cluster.advance(self._now - driven.now)

    @property
    def _is_late(self) -> bool:
        return any(one.now > self._now + PROMPT_S for one in self._both)

    def _excuse_for_expiry(self, key: str) -> Event | None:
        """Return an excuse if a key may have expired while its command waited."""
        return Event.OVERLOAD if key in self._expiring and self._is_late else None

    def _enter(self, phase: Phase) -> None:
        self._log_line("", phase)
        for driven in self._both:
            driven.enter(phase)
            driven.settle()
            # Wait for a conditional command: a node that has just started holds such
            # commands back.
            driven.ask([Command(at, "SET", "none", "1 XX") for at in driven.running])
        # With wrong clocks, wait for the failover: a remote replica may still stand in
        # for a site, and go by its own clock.
        self._settle(FAILOVER_S * any(self._plan.skews_s))
        self._forgotten.entered(phase, self._now)
        self._read_all()

    def _play(self, step: Round) -> None:
        writes = list[Command]()
        for command in step.commands:
            if not self._keys.setdefault(command.key):
                self._log_line(command.key, f"  {command}")
                if command.name == "EVICT":
                    self._evict(command)
                else:
                    writes.append(command)
        missing = {one.key for one in writes if not self.control.value(one.at, one.key)}
        reads = [read for one in writes for read in reads_of(one.at, one.key)]
        got, expected = [one.ask(writes + reads) for one in self._both]
        for at, name, key, _ in writes:
            self._keys[key] = self._excuse_for_expiry(key)
            if name == "SET" and self._plan.profile is Profile.FORGETTING:
                self._forgotten.written(self._plan.site(at), key, self._now)
        self._judge(got, expected)
        for _, name, key, _ in writes:
            # Once nothing is left of a key, SET writes no CRDT, and DEL writes no
            # tombstone.  That matters only against a concurrent write.
            differs = self.tested.written.get(key) != self.control.written.get(key)
            if differs and key in missing and name in {"SET", "DEL"}:
                self._keys[key] = Event.PARTITION
        self._settle(step.pause_s)

    def _evict(self, command: Command) -> None:
        at, _, key, _ = command
        # Skip an expired value: it does not count for the cap, so no node evicts it.
        if not self.control.value(at, key):
            return
        self._forgotten.evicted(self._plan.site(at), key)
        # Evict in the control first.  It never learns that a value with two trees of
        # pages is stable, and so refuses to evict it.
        if (
            self.control.evict(at, key)
            and not self.tested.evict(at, key)
            and self.tested.value(at, key)
        ):
            self._keys[key] = Event.PARTITION

    def _read_all(self) -> None:
        nodes = self.tested.running
        reads = [r for at in nodes for key in self._keys for r in reads_of(at, key)]
        got, expected = [one.ask(reads) for one in self._both]
        self._judge(got, expected)
        for at in nodes:
            self._check_listing(at, got)
        self._settle()

    def _judge(self, got: _Replies, expected: _Replies) -> None:
        for command, reply in got.items():
            key, other = command.key, expected[command]
            if GROWING in key and isinstance(reply, list):
                self._check_whole(command, reply)
            excuse = self._keys[key] or self._excuse_for_expiry(key)
            # A value may be gone for good, but an outdated write only shows for a
            # while.
            is_final = self._has_ended and reply not in (None, _MISSING)
            if self._forgotten.may_be_outdated(key) and not is_final:
                excuse = Event.PARTITION
            if self._must_check("replies", excuse) and reply != other:
                problem = f"{command} gives {reply}, in the control {other}"
                self._fail(key, problem)

    def _check_whole(self, read: Command, items: Sequence[str]) -> None:
        self._must_check("whole keys", None)
        shown = set(items)
        for item in items:
            if missing := self._shown_with.setdefault((read.key, item), shown) - shown:
                problem = f"{read} gives {item} without {sorted(missing)}"
                self._fail(read.key, problem)

    def _check_listing(self, at: int, got: _Replies) -> None:
        paged = {key for key in self._keys if is_paged(self.tested.value(at, key))}
        scanned, size = self.tested.listing(at)
        unsure_count = 0
        for key in self._keys:
            exists = got[reads_of(at, key)[0]] != _MISSING
            excuse = self._excuse_for_expiry(key)
            # An emptied collection with pages is listed until its head is swept.
            if self._forgotten.may_be_outdated(key) or (key in paged and not exists):
                excuse, unsure_count = Event.PARTITION, unsure_count + 1
            if self._must_check("listings", excuse) and scanned.count(key) != exists:
                problem = f"at {at}: SCAN names {key} {scanned.count(key)} times"
                self._fail(key, problem)
        if not self._is_late and abs(size - len(scanned)) > unsure_count:
            self._fail("", f"at {at}: DBSIZE gives {size}, SCAN {scanned}")
