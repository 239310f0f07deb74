"""
Runs a slow Redis command, script or transaction atomically, without blocking its node.

Take a transaction with ``SET k new`` and a script that works for 8 s.  Redis would
block all clients meanwhile.  A node that did so would also stop gossiping, and its
peers would believe it dead.  So a step (a command or transaction) that takes more than
about 0.1 s is given up unwritten, and begins again as a long step.  That runs in slices
of a few milliseconds, between which the node serves other clients.

Slices alone would break atomicity: other clients could change a key between two reads
of the step.  So the step reads from a ``StepSnapshot``, and its writes become visible
together at its end.  A step that may write also locks each key that it looks up.  While
it holds ``k``, the commands of other clients fare as follows::

    GET k          "old", at once
    INCR other     runs at once
    APPEND k er    waits until the step has ended

Locks could deadlock: one step appends to ``a`` and then to ``b``, another to ``b`` and
then to ``a``.  So of two running steps, the younger never waits for the older.  It
releases its locks and its worker, and begins again when the older has ended.

Memory is shared in the same way.  If a step and the older ones, writing or reading,
together hold more than the node's budget, the step begins again after one of them.

A worker is a Lua process and, for writes, an actor (a writer id in version vectors) of
its own.  A node has two workers for writes, and two for reads.  ``LongWrites.execute``
and ``LocalQueries.query_long`` call ``run`` after a step has raised ``RunLong``.  The
write path calls ``check_unlocked`` before a short step writes a key.

The tests are ``test_others_go_on``, ``test_writers_wait`` and ``test_no_deadlock`` in
``resp/test_long_steps.py``.  All cases:
``docs/internals/protocol/long-steps.md``.

Rules: R24, lists; R52, long steps.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.logger import Logger

from twisted_kvs.commands.meter import BYTE_US, NOTICE_US, Meter
from twisted_kvs.commands.node_state.step_context import Edit, StateReader, StepContext
from twisted_kvs.commands.steps import run_steps
from twisted_kvs.core.causality import EMPTY, LONG_STEPS_MAX, join
from twisted_kvs.core.errors import KVSError, Overloaded, TooLarge
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.messages.requests import StepCommand
from twisted_kvs.core.pages.summaries import Summaries, Summary
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.core.queries.listing import join_upto
from twisted_kvs.core.replica.operations.step_snapshot import MustRestart, StepSnapshot
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Outlines
from twisted_kvs.lua.process import LuaProcess
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.slices import WAIT_S, Slices

from .slow_scripts import ScriptTimer, WaitsForEqualCall

_T = TypeVar("_T")
LARGE_AFTER_S = 5.0
"""After this much work a step counts as large, and is logged.  It then also yields to
an older step if a third step needs a worker, so that small steps do not queue behind
two large ones."""
_HURRIED_READ_S = 0.03
"""A forwarded read may run at least this long, even if the forwarding node is about to
give up."""
_LOOKUP_US = 10


class Interrupted(Exception):
    """
    Ends a long step with an error.  It wraps the error, so that the error handlers of
    commands do not catch it.
    """

    def __init__(self, error: KVSError) -> None:
        self.error = error


class _YieldsToOlder(Exception):
    """A long step must begin again when an older one has ended."""

    def __init__(self, older: LongStep) -> None:
        self.ended: Deferred[None] = Deferred()
        older.end_waiters.append(self.ended)


@dataclass(eq=False, repr=False)
class LongSteps:
    """
    Runs long steps on their workers.  A node has one instance for steps that write, and
    one for steps that only read.
    """

    runtime: Runtime
    replica: Replica
    writes: bool
    """Whether this is the instance for steps that write."""
    lua: LuaProcess
    catch_up_check: CatchUpCheck
    in_flight: InFlight
    may_block: Callable[[float], bool]
    """
    Given the start time of some work, returns whether the peers expect that work to
    block this node.  If not, it announces the work to them.
    """
    all_running: list[LongStep]
    """The running steps of both instances, the oldest first; they share memory."""

    def __post_init__(self) -> None:
        self.running: list[LongStep] = []
        """The running steps, the oldest first."""
        self.workers = DeferredSemaphore(LONG_STEPS_MAX)
        self._luas = [self.lua.for_long_steps() for _ in range(LONG_STEPS_MAX)]

    def may_become_long(self, request: KeyRequest) -> bool:
        """
        Whether a request may run as a long step in this try: it has only one step, and
        is not a write whose sender will soon give up.
        """
        is_alone = len(request.options.steps) == 1
        # Accept a hurried read: ``run`` ends it at its sender's deadline.
        has_time = not (self.writes and request.is_hurried)
        return is_alone and has_time

    def check_unlocked(self, key: str) -> None:
        """
        Raise ``NotReady`` if a long step has locked a key that a short step wants to
        write.  Otherwise notify the running long steps of the write.
        """
        if any(step.snapshot.holds(key) for step in self.running):
            raise NotReady("a long command or script uses this key; try again")
        for step in self.running:
            step.snapshot.ordering([key])

    async def run(
        self, timer: ScriptTimer, attempt: Callable[[LongStep], Awaitable[_T]]
    ) -> _T:
        """
        Call ``attempt`` for the first step of a request, until it has a result.

        :param timer: what ``SlowScripts.timing`` has returned for the request.
        :raises TooLarge: if the time is up.
        """
        request = timer.request
        until = self.runtime.now() + self.runtime.settings.long_step_s
        if request.is_hurried and not self.writes:
            until = max(request.starts_by, self.runtime.now() + _HURRIED_READ_S)
        while True:
            try:
                async with self.workers:
                    worker = min(
                        {*range(LONG_STEPS_MAX)} - {s.worker for s in self.running}
                    )
                    step = LongStep(self, timer, worker, self._luas[worker], until)
                    return await step.repeat(attempt)
            except _YieldsToOlder as yielded:
                await yielded.ended
            except WaitsForEqualCall as waiting:
                await waiting.wait(until)
            except Interrupted as interrupted:
                raise interrupted.error from None


class LongStep(Slices):
    """One long step on its worker."""

    _log = Logger()

    def __init__(
        self,
        steps: LongSteps,
        timer: ScriptTimer,
        worker: int,
        lua: LuaProcess,
        until: float,
    ) -> None:
        super().__init__(steps.runtime.clock, steps.runtime.turn)
        self._steps, self._runtime, self._replica = steps, steps.runtime, steps.replica
        self._request, self._timer = timer.request, timer
        self.worker, self._lua, self._until = worker, lua, until
        self.snapshot = StepSnapshot(
            steps.replica,
            locks=steps.writes,
            former_bytes_max=steps.runtime.settings.memory.former_bytes,
        )
        self._meters: list[Meter] = []
        self.end_waiters: list[Deferred[None]] = []
        self._check: Callable[[], None] = lambda: None
        self.seen = EMPTY
        """For a step that only reads: a vector that covers the writes it has seen, and
        all writes that those depend on."""
        self._has_begun = self._is_large = self._records_reads = False

    def check_each_slice(self, check: Callable[[], None]) -> None:
        """Call ``check`` before each slice; it raises to end or restart the step."""
        self._check = check

    async def repeat(self, attempt: Callable[[LongStep], Awaitable[_T]]) -> _T:
        """
        Return the result of ``attempt``.  Call it again, on a new snapshot, whenever it
        raises ``MustRestart``.
        """
        running, snapshots = self._steps.running, self._replica.antichains.snapshots
        running.append(self)
        self._steps.all_running.append(self)
        snapshots.append(self.snapshot)
        self._lua.lend(self.pause)
        pause_s = 0.0
        try:
            while True:
                await self.wait(pause_s)
                # Check again: the node may have become a proxy since the last attempt.
                self._steps.catch_up_check.check(self._request)
                self.snapshot.restart()
                self._has_begun, self.seen = True, self.snapshot.frontier.closed
                self._records_reads = not (self.snapshot.locks or self.seen)
                with suppress(MustRestart):
                    if not self.snapshot.is_void:
                        return await attempt(self)
                self._has_begun, pause_s, self._meters = False, WAIT_S, []
        finally:
            running.remove(self)
            self._steps.all_running.remove(self)
            snapshots.remove(self.snapshot)
            self.snapshot.release()
            # Each meter refers to this step, and the garbage collector skips meters.
            self._meters = []
            self._lua.take_back()
            for waiter in self.end_waiters:
                waiter.callback(None)

    def may_go_on(self) -> bool:
        """
        Return whether the next slice may run now; raise to end or restart the step.
        """
        steps, snapshot = self._steps, self.snapshot
        if self._runtime.now() > self._until:
            limit_s = self._runtime.settings.long_step_s
            text = f"the limit for a command or script is {limit_s:.0f} s"
            raise Interrupted(TooLarge(f"{text}; nothing was written"))
        if steps.in_flight.stopping:
            raise Interrupted(Overloaded("this node is stopping"))
        if self._request.sender_left():
            raise Interrupted(Overloaded("the sender no longer waits for this command"))
        if self.worked_s > LARGE_AFTER_S:
            self._yield_or_log()
        self._share_memory()
        if self._has_begun:
            self._check()
            if snapshot.is_void:
                raise MustRestart
        if self._replica.antichains.is_changing_all:
            return False
        snapshot.resume()
        return True

    def adopt(self, meter: Meter) -> None:
        meter.make_long(self.pause)
        self._meters.append(meter)

    @property
    def used_bytes(self) -> int:
        """The step's estimated memory.  A script counts with all that it may take."""
        in_meters = sum([meter.used_bytes for meter in self._meters])
        return in_meters + self.snapshot.former_bytes + self._lua.reserved_bytes

    def _share_memory(self) -> None:
        """Yield to the largest older step, if this one does not fit beside them."""
        steps = self._steps.all_running
        if steps[0] is self:
            return  # Its own limits bound it, so one step always makes progress.
        older = steps[: steps.index(self)]
        used_bytes = self.used_bytes + sum([step.used_bytes for step in older])
        if used_bytes > self._runtime.settings.memory.long_steps_bytes:
            raise _YieldsToOlder(max(older, key=lambda step: step.used_bytes))

    def _yield_or_log(self) -> None:
        if self._steps.workers.waiting:
            self._yield_to_older()
        if not self._is_large:
            self._is_large = True
            self._log.info(
                "a long {name} has worked for {seconds:.0f} s, and goes on",
                name=self._request.options.steps[0].commands[0][0].decode().upper(),
                seconds=self.worked_s,
            )

    def _yield_to_older(self) -> None:
        if (oldest := self._steps.running[0]) is not self:
            raise _YieldsToOlder(oldest)

    async def run_commands(
        self, context: StepContext
    ) -> tuple[list[bytes], dict[str, Edit]]:
        """
        Run the commands of the request's first step on the snapshot, in slices.

        :returns: a list with the step's packed outcome, and its edits by key.
        """
        snapshot, node = self.snapshot, context.node
        context.long, context.check_script = self, self._timer.check_script
        context.node = replace(
            node,
            lua=self._lua,
            # Give this step its own summaries.  The node's shared summaries reflect
            # whichever step used them last.
            summaries=Summaries(self._summary),
            is_stable=lambda key: not snapshot.is_behind and node.is_stable(key),
        )
        context.state = StateReader(
            siblings=self.siblings,
            load=snapshot.load,
            values=self._replica.antichains.values,
            listed=self._rows_from,
            search=snapshot.search,
            unstored_keys=snapshot.unstored_keys,
            prepare=self._replica.antichains.prepare,
            rows=snapshot.rows,
            has_all=lambda: snapshot.locks and snapshot.had_all,
        )
        context.writes = replace(context.writes, admit=self._pause_until_unlocked)
        context.pops = replace(context.pops, room=None)

        def work() -> tuple[list[bytes], dict[str, Edit]]:
            steps = self._request.options.steps[:1]
            replies, edits = run_steps(steps, context, lambda: False, is_alone=True)
            self.pause(2 * BYTE_US * len(replies[0]))  # The time to send the reply.
            return replies, edits

        return await self.run(work)

    def pause(self, us: float) -> None:
        super().pause(us)
        while us > NOTICE_US and not self._steps.may_block(self._runtime.now()):
            self.end_slice()

    def begin_command(self, command: StepCommand) -> None:
        self._timer.begin_command(command)

    def end_commands(self) -> None:
        self._timer.end_commands()

    def siblings(self, key: str) -> Outlines:
        """
        Return the siblings of a key, and lock it.  If another step has written the key
        since the snapshot, first wait for the snapshot to advance, or raise
        ``MustRestart``.
        """
        self.pause(_LOOKUP_US)
        while self.snapshot.is_overtaken(head_of(key)):
            if self.snapshot.is_behind:
                self.snapshot.lock(head_of(key))
                raise MustRestart
            # Wait: a large delta that is being stored keeps the snapshot from
            # advancing.
            self._yield_to_older()
            self.end_slice()
        siblings = self.snapshot.lock(key)
        if self._records_reads:
            self.seen = join(self.seen, join_upto([siblings]))
        return siblings

    def lock_pattern(
        self, name: object, matches: Callable[[str], bool], prefixes: Collection[str]
    ) -> None:
        self.snapshot.lock_pattern(name, matches, prefixes)
        if self._records_reads:
            # Depend on all writes, since a search skips deleted keys unread.
            self.seen = join(self.seen, self.snapshot.frontier.clock)
        if self.snapshot.is_void:
            raise MustRestart

    def _rows_from(self, first: str) -> Iterator[tuple[str, Outlines]]:
        return (
            (key, self.siblings(key)) for key in self.snapshot.rows.listed("", first)
        )

    def _summary(self, key: str) -> Summary | None:
        summaries = self._replica.antichains.summaries
        return None if self.snapshot.has_changed_rows(key) else summaries.find(key)

    def _pause_until_unlocked(self, key: str) -> None:
        while not self._is_unlocked([key]):
            self.end_slice()

    async def wait_for_keys(self, keys: Collection[str]) -> None:
        """Wait until no other long step holds a lock on any of these keys."""
        while not self._is_unlocked(keys):
            await self.wait()
        for other in self._steps.running:
            if other is not self:
                other.snapshot.ordering(keys)

    def _is_unlocked(self, keys: Collection[str]) -> bool:
        others = (one for one in self._steps.running if one is not self)
        if any(any(map(other.snapshot.holds, keys)) for other in others):
            self._yield_to_older()
            return False
        return True
