"""
Refuses a call of a script while an equal call has run for 5 s.

``eval(script, 1, "runs")`` of redis-py takes 9 s here.  After 5 s without a reply, the
library sends the call again, and goes on doing so: ``runs`` would be incremented many
times.  Redis answers ``BUSY`` to every command once a script has run for 5 s, and
redis-py then gives up.  A node gives that answer only to equal calls: those with the
same script or function, database, keys and arguments.  It does not guess which of them
are retries.

An equal call that comes sooner waits.  It is refused when the first call has run for
5 s, and runs if that call ends before.  A call may also wait at its client's node,
behind another command of its pipeline, until the slow call has ended.  So each call
says since when it has waited, and a node remembers when slow calls have ended.

A connection is never refused for a call of its own.  As in Redis, both calls of a
pipeline run.  A node's retry of a forwarded request waits, and gets the result of the
first try.

Each long step, a command or transaction that runs in slices, gets a ``ScriptTimer``
from ``timing``.  All other steps are checked through ``checker``.  The test is
``test_client_that_has_timed_out`` in ``resp/test_slow_scripts.py``.  All cases:
``docs/internals/protocol/long-steps.md``.

Rules: R22, repeated requests; R52, long steps.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from attrs import define
from msgspec import msgpack
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.logger import Logger

from twisted_kvs.commands.meter import RunLong
from twisted_kvs.commands.scripts.source import script_hash
from twisted_kvs.commands.steps import SCRIPT_COMMANDS
from twisted_kvs.core.errors import ScriptBusy
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.messages.requests import Step, StepCommand
from twisted_kvs.lua.process import SHORT_CPU_S
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.waiters import Waiters

BUSY_AFTER_S = 5.0 - SHORT_CPU_S
"""A script is slow after this time in a long step.  With its first attempt as a short
step, it has then run for 5 s, as long as redis-py waits."""
WAIT_AFTER_S = 0.5
"""Equal calls wait for a script that has run this long; no client gives up sooner.  A
call that has waited runs as a long step.  With a lower limit, each call of a short,
frequent script would then wait for the one before."""
LOG_INTERVAL_S = 1.0
"""The least time between two log lines, since a client may repeat a call at once."""
_PAUSE_MIN_S = 0.01
_ENDED_BYTES_MAX, _ENDED_BYTES = 2**19, 300
"""The memory for slow calls that have ended, and for one of them.  The last 700 or more
are kept; a call that has waited for an older one runs."""
_BUSY = (
    "a call with the same script, keys and arguments is running, and has taken more "
    "than 5 s; a client that has timed out may have sent it twice"
)


class _Call(NamedTuple):
    """What equal calls have in common."""

    script: bytes
    """The SHA-1 hash of a script, or the name of a function."""
    digest: bytes
    """Covers the database, the keys and the arguments, which may be large."""

    @classmethod
    def of(cls, command: StepCommand) -> _Call:
        name, words, database = command
        has_source = name in (b"eval", b"eval_ro")
        script = script_hash(words[0]) if has_source else words[0].lower()
        rest = msgpack.encode((name.startswith(b"fcall"), database, words[1:]))
        return cls(script, hashlib.blake2b(rest, digest_size=16).digest())


@dataclass(eq=False, slots=True)
class _Run:
    """One call of a script in a long step."""

    call: _Call
    timer: ScriptTimer
    began_at: float
    stopped_at: float = math.inf
    """When the next command of its transaction began."""

    def seconds(self, now: float) -> float:
        return min(now, self.stopped_at) - self.began_at


class WaitsForEqualCall(Exception):
    """A long step must give up its worker, and begin again after ``wait``."""

    def __init__(self, runtime: Runtime, run: _Run) -> None:
        self._runtime, self._run = runtime, run

    async def wait(self, until: float) -> None:
        """Wait until the equal call has ended or is slow, or until the given time."""
        run, now = self._run, self._runtime.now()
        # A node's retry also waits for a first try that is slow already.
        left_s = BUSY_AFTER_S - run.seconds(now) % BUSY_AFTER_S
        left_s = max(min(left_s, until - now), _PAUSE_MIN_S)
        with suppress(DeferredTimeoutError):
            await run.timer.ended.wait().addTimeout(left_s, self._runtime.clock)


@define(eq=False, repr=False, slots=False)
class SlowScripts:
    """Knows the scripts of this node's long steps, and refuses equal calls."""

    _log = Logger()

    runtime: Runtime

    def __attrs_post_init__(self) -> None:
        self.runs: dict[_Call, list[_Run]] = {}
        """The scripts of the long steps that have no result yet."""
        self._ended: LruCache[_Call, tuple[float, str]] = LruCache(
            _ENDED_BYTES_MAX, size=lambda call, _: _ENDED_BYTES + len(call.script)
        )
        """When each slow call last ended, and which client connection had made it."""
        self._last_ended_at = self._logged_at = -math.inf
        self._refused_count = 0

    def checker(
        self, request: KeyRequest
    ) -> Callable[[Step, StepCommand], None] | None:
        """
        Return the ``StepContext.check_script`` for the short steps of a request; None
        if no call can be refused.
        """
        settings = self.runtime.settings
        longest_wait_s = settings.redis_wait_s + settings.long_step_s
        if self.runs or request.arrived_at - self._last_ended_at < longest_wait_s:
            return partial(self._check_short, request)
        return None

    def _check_short(
        self, request: KeyRequest, step: Step, command: StepCommand
    ) -> None:
        since = _waits_since(request, step)
        if self.runs or since < self._last_ended_at:
            equal = self.check(_Call.of(command), _caller(step), since)
            if any(run.seconds(self.runtime.now()) >= WAIT_AFTER_S for run in equal):
                raise RunLong  # Only a long step can wait.

    def check(
        self, call: _Call, caller: str, since: float, own: ScriptTimer | None = None
    ) -> list[_Run]:
        """
        Return the equal calls that other steps are running.

        :param since: since when the call has waited.
        :raises ScriptBusy: if one of them is slow, or a slow one has ended meanwhile,
            unless that call has the same caller.
        """
        now = self.runtime.now()
        equal = [run for run in self.runs.get(call, ()) if run.timer is not own]
        slow = [run.timer.caller for run in equal if run.seconds(now) >= BUSY_AFTER_S]
        ended_at, last_caller = self._ended.get(call) or (-math.inf, "")
        if since < ended_at:
            slow.append(last_caller)
        if any(not caller or other != caller for other in slow):
            self._count_refusal(call, now)
            raise ScriptBusy(_BUSY)
        return equal

    def _count_refusal(self, call: _Call, now: float) -> None:
        self._refused_count += 1
        if now - self._logged_at >= LOG_INTERVAL_S:
            self._logged_at = now
            self._log.warn(
                "refused a call of the script or function {script} with BUSY ({count} "
                "since the start): an equal call has run for more than 5 s; split the "
                "script's work, or raise the timeout of its client",
                script=call.script.decode("ascii", "replace"),
                count=self._refused_count,
            )

    @contextmanager
    def timing(self, request: KeyRequest) -> Iterator[ScriptTimer]:
        """Time the scripts of a request's long step, until it has its result."""
        timer = ScriptTimer(self, request)
        try:
            yield timer
        finally:
            now = self.runtime.now()
            for run in timer.runs:
                if run.seconds(now) >= BUSY_AFTER_S:
                    self._ended.put(run.call, (now, timer.caller))
                    self._last_ended_at = now
            timer.forget_runs()
            timer.ended.wake(None)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_scripts_busy",
            "Calls of scripts that this replica has refused with BUSY, because an "
            "equal call had run for 5 s.",
            self._refused_count,
        )


@dataclass(eq=False, repr=False)
class ScriptTimer:
    """
    Times the scripts of one long step, through all of its attempts.

    The time of a script includes its waits for locks, and the storing of its writes:
    its client waits for these, too.  In a transaction each script has its own time, and
    the storing counts for the slowest one.
    """

    scripts: SlowScripts
    request: KeyRequest
    runs: list[_Run] = field(default_factory=list)
    """The running script, and the earlier ones that have taken ``WAIT_AFTER_S``."""
    ended: Waiters[None] = field(default_factory=Waiters)

    def __post_init__(self) -> None:
        step = self.request.options.steps[0]
        self.caller = _caller(step)
        self.is_lone = len(step.commands) == 1
        self._since = _waits_since(self.request, step)
        self._now = self.scripts.runtime.now
        self._current: _Run | None = None

    def check_script(self, step: Step, command: StepCommand) -> None:
        """
        The ``StepContext.check_script`` of the long step.

        :raises WaitsForEqualCall: if an equal call is running.
        """
        for run in self._equal_runs(_Call.of(command)):
            is_long = run.timer.is_lone or run.seconds(self._now()) >= WAIT_AFTER_S
            # Do not wait after a restart: other steps may be waiting for this one.
            if is_long and not self.runs:
                raise WaitsForEqualCall(self.scripts.runtime, run)

    def _equal_runs(self, call: _Call) -> list[_Run]:
        try:
            return self.scripts.check(call, self.caller, self._since, self)
        except ScriptBusy:
            # This step writes nothing, so the other one must not be refused for it.
            self.forget_runs()
            raise

    def begin_command(self, command: StepCommand) -> None:
        """Note that a command of the step begins; raise ``ScriptBusy`` if it cannot."""
        if self.is_lone and self.runs:
            return  # The step has restarted; its script keeps its first start time.
        self._stop_current()
        if command[0] in SCRIPT_COMMANDS:
            self._equal_runs(call := _Call.of(command))
            self._current = run = _Run(call, self, self._now())
            self.runs.append(run)
            self.scripts.runs.setdefault(call, []).append(run)

    def end_commands(self) -> None:
        """Note that all commands have run, so that only their writes remain."""
        if self.is_lone:
            return
        self._stop_current()
        if self.runs:
            now = self._now()
            self._current = run = max(self.runs, key=lambda one: one.seconds(now))
            run.began_at, run.stopped_at = now - run.seconds(now), math.inf

    def _stop_current(self) -> None:
        run, self._current = self._current, None
        if run is not None:
            run.stopped_at = self._now()
            if run.stopped_at - run.began_at < WAIT_AFTER_S:
                self._forget(run)

    def forget_runs(self) -> None:
        """Let no call wait for this step's scripts, or be refused for them."""
        self._current = None
        while self.runs:
            self._forget(self.runs[0])

    def _forget(self, run: _Run) -> None:
        self.runs.remove(run)
        (equal := self.scripts.runs[run.call]).remove(run)
        if not equal:
            del self.scripts.runs[run.call]


def _caller(step: Step) -> str:
    """Return an id for the client connection that sent a step; empty if unknown."""
    if step.caller is None:
        return ""
    return f"{step.caller.boot_id}/{step.caller.connection}"


def _waits_since(request: KeyRequest, step: Step) -> float:
    """Return a time by which the client's node had received a step."""
    return request.arrived_at - (step.caller.waited_s if step.caller else 0.0)
