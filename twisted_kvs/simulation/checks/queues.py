"""
Checks that a job queue hands out each job exactly once, and in order.

* Each acknowledged element is popped, deleted or evicted.  None is popped twice.
* A popped element is put back only if the pop got no reply.
* The elements of one producer keep the order of their pushes.
* Blocked clients are served in the order of their arrival.  None stays blocked while
  its list has an element, and none times out early or late.
* No push or pop gets an error.

The checker judges the recorded calls of the clients.  Every element is unique, and a
history ends by popping all that is left.  A fault excuses only the elements whose push
or pop was near it in time.

Rules: R42, sequences and rows; R43, pops; R44, blocked clients; R55, early answers;
R57, steps.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, pairwise

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.excuses.events import Cause, Verdicts
from twisted_kvs.simulation.excuses.fault_log import PERIOD_S, FaultLog
from twisted_kvs.simulation.excuses.promises import (
    CONFIRMED_S,
    CONVERGE_S,
    DELAYS,
    HANDOVER,
    NO_ANSWER,
    NO_ORDER,
    NO_WAITING_ORDER,
    REQUEUED_S,
    SETTLED_S,
    SILENT_S,
    TWO_WINNERS,
)
from twisted_kvs.simulation.model.jobs import MOVED, Act, QueueCall
from twisted_kvs.simulation.violation import Violation

from .job_log import JobLog

QUEUED_S, QUEUED_TRIPS = 0.1, 3
"""The time and round trips in which a blocking pop must be queued."""
SERVED_S, SERVED_TRIPS = 0.3, 5
"""The time and round trips in which a blocking pop must be answered, once an element
is there or its timeout has passed."""
_REPEATS = (*NO_ANSWER, *TWO_WINNERS, Cause.FULL_PENDING, Cause.DUPLICATE)
_UNDOES = (*NO_WAITING_ORDER, *DELAYS, *HANDOVER, *_REPEATS)
_REFUSES = (*TWO_WINNERS, Cause.KILL, Cause.FULL_DISK, Cause.NEW_REPLICAS)
_ABSENT = Cause.DOWN, Cause.REMOVED
_TAKES_COPIES = Cause.DEATH, Cause.LOST_DISK
"""The faults that may wipe the record of a pop before an absent node has got it."""
_OUTSIDE = Cause.REMOVED, Cause.NOT_ADDED


class QueueChecks:
    """Judges all calls at the end of a history."""

    def __init__(
        self,
        calls: Sequence[QueueCall],
        verdicts: Verdicts,
        *,
        faults: FaultLog,
        log: JobLog,
        evicted_at: Mapping[str, float],
        round_trip_s: float,
        sites: Mapping[Name, str] | None = None,
    ) -> None:
        self._calls, self._verdicts, self._sites = calls, verdicts, sites or {}
        self._faults, self._log, self._evicted_at = faults, log, evicted_at
        self._queued_s = QUEUED_S + QUEUED_TRIPS * round_trip_s
        self._served_s = SERVED_S + SERVED_TRIPS * round_trip_s
        self._confirmed_s = CONFIRMED_S + SERVED_TRIPS * round_trip_s
        self._confirmed_s += log.early_answers.window_s
        self._handover_s = REQUEUED_S + 2 * SERVED_TRIPS * round_trip_s
        self._pushes = {
            n: call for call in self._calls_with(Act.PUSH) for n in call.jobs
        }
        self._pops: dict[int, list[QueueCall]] = {}
        """The calls that have popped each element, in the order of their replies."""
        busy = {n for c in calls if c.commands[0][0] == b"BLMOVE" for n in c.jobs}
        busy -= {
            c.jobs[0] for c in self._calls_with(Act.FINISH) if self._has_removed(c)
        }
        for call in sorted(
            self._calls_with(Act.POP, Act.TAKE), key=lambda one: one.ended
        ):
            for number in call.jobs:
                # A moved element rightly stays until its client has removed it.  An
                # element that no client knows of is lost.
                if call.key != MOVED or (number in self._pops and number not in busy):
                    self._pops.setdefault(number, []).append(call)

    def check(self) -> None:
        """
        :raises Violation: for the first promise that was broken without an excuse.
        """
        self._check_none_lost()
        self._check_one_copy()
        self._check_once()
        self._check_put_back()
        self._check_listed_order()
        self._check_popped_order()
        blocking = [call for call in self._calls if call.timeout_s]
        self._check_waiting_order(blocking)
        for call in blocking:
            self._check_not_stuck(call)
            self._check_timeout(call)
        for call in self._calls_with(Act.PUSH, Act.POP, Act.TAKE):
            self._check_no_error(call)

    def _calls_with(self, *acts: Act) -> list[QueueCall]:
        return [call for call in self._calls if call.act in acts]

    def _demand(
        self, part: str, holds: object, excuse: Cause | None, *details: object
    ) -> None:
        if self._verdicts.judges(f"queues: {part}", excuse) and not holds:
            raise Violation("queues", f"{part}: " + "\n  ".join(map(str, details)))

    def _find(
        self,
        calls: Sequence[QueueCall],
        causes: Sequence[Cause],
        start: float,
        end: float,
    ) -> Cause | None:
        nodes = [call.node for call in calls if call.node]
        return self._faults.find_for(nodes, causes, start, end)

    def _has_removed(self, call: QueueCall) -> bool:
        """Return whether an LREM has certainly removed its finished job."""
        unordered = self._find([call], NO_ORDER, call.sent - SETTLED_S, call.ended)
        return call.answered and not (call.missed and unordered)

    def _excuse_for_repeat(self, call: QueueCall) -> Cause | None:
        """Return a fault that may have made a call run twice, or late."""
        return self._find([call], _REPEATS, call.sent - SETTLED_S, call.ended)

    def _excuse_for_delay(
        self, start: float, end: float, *calls: QueueCall
    ) -> Cause | None:
        """Return a fault that may have delayed blocked clients, or reordered them."""
        delay = self._find(calls, DELAYS, start - self._handover_s, end)
        return self._excuse_for_requeue(start, end, *calls) or delay

    def _excuse_for_requeue(
        self, start: float, end: float, *calls: QueueCall
    ) -> Cause | None:
        """
        Return a fault that may have cost blocked clients their position in the queue.
        """
        find, lately = self._faults.find, start - self._handover_s
        found = [self._find(calls, NO_WAITING_ORDER, start - SETTLED_S, end)]
        found += [self._find(calls, HANDOVER, lately, end)]
        found += [find(_OUTSIDE, lately, end, call.node) for call in calls]
        return next(filter(None, found), None)

    def _check_none_lost(self) -> None:
        """Check that each acknowledged element was popped, deleted or evicted."""
        cleared_at = dict(self._evicted_at)
        for call in self._calls_with(Act.CLEAR, Act.TAKE):
            unsure = not call.answered or self._excuse_for_repeat(call)
            if unsure or call.act is Act.CLEAR:
                until = call.ended + (SETTLED_S if unsure else 0)
                cleared_at[call.key] = max(until, cleared_at.get(call.key, 0))
        for number, push in self._pushes.items():
            if push.answered and push.sent > cleared_at.get(push.key, 0):
                lines = f"element {number} is lost", push
                holds = number in self._pops or self._was_moved_and_evicted(number)
                self._demand("none lost", holds, self._log.why_lost(number), *lines)

    def _was_moved_and_evicted(self, number: int) -> bool:
        """Return whether an unanswered BLMOVE may have put a job in an evicted list."""
        push, evicted_at = self._pushes[number], self._evicted_at.get(MOVED, 0)
        return number in self._log.primaries and any(
            call.commands[0][0] == b"BLMOVE"
            and call.key == push.key
            and not call.answered
            and max(call.sent, push.sent) <= evicted_at
            for call in self._calls
        )

    def _check_one_copy(self) -> None:
        """Check that no reply has an element twice, unless a pop of it was undone."""
        log = self._log
        for call in self._calls_with(Act.READ, Act.POP, Act.TAKE):
            for number, copies in Counter(call.jobs).items():
                if call.key != MOVED and number not in log.put_back:
                    push = self._pushes[number]
                    may_repeat = number in log.unrecorded
                    excuse = self._excuse_for_repeat(push) if may_repeat else None
                    lines = f"element {number} is in its list twice", push, call
                    self._demand("one copy", copies == 1, excuse, *lines)

    def _check_once(self) -> None:
        """Check that no element was popped twice, or although its push was refused."""
        for number, pops in self._pops.items():
            push = self._pushes[number]
            is_refused = push.error and not push.error.startswith("UNKNOWN")
            holds = len(pops) == 1 and not is_refused
            lines = f"element {number} was handed out too often", push, *pops
            self._demand("once", holds, self._excuse_for_second_pop(number), *lines)

    def _excuse_for_second_pop(self, number: int) -> Cause | None:
        """Return an excuse for an element that was popped twice."""
        return next(filter(None, self._faults_of(number)), None)

    def _faults_of(self, number: int) -> Iterator[Cause | None]:
        find, pops = self._faults.find, self._pops.get(number, [])
        yield self._log.why_lost(number)
        if self._log.pushed[number] > 1 and number in self._log.unrecorded:
            yield self._excuse_for_repeat(self._pushes[number])
        primaries = self._log.primaries.get(number, [])
        nodes = {*primaries, *[pop.node for pop in pops[:1]]}
        for pop in pops[:1]:
            yield from self._faults_hiding_pop(
                pop.sent, pop.ended, nodes, primaries[1:]
            )
            until = self._stored_by(pop.ended, nodes)
            yield find((Cause.KILL,), pop.ended, until, pop.node)
        # Look at undone pops, too: both sides of a partition may undo a pop that no
        # client has got.
        for at in self._log.put_back.get(number, ()):
            if not pops or at < pops[0].ended:
                yield from self._faults_hiding_pop(at, at, nodes, primaries[1:])

    def _faults_hiding_pop(
        self, sent: float, at: float, nodes: set[Name | None], later: list[Name]
    ) -> Iterator[Cause | None]:
        """
        Yield the faults that may keep a later primary from learning that a job was
        popped, or put back, at the time ``at``; None stands for no fault.

        :param sent: when the pop was sent; it may have run long before its reply.
        :param nodes: the client's node, and all that have popped or put back the job.
        :param later: the nodes that popped or put back the job after the first pop.  An
            absent node gets the writes when it returns, so a fault at that time counts,
            too.
        """
        faults, until = self._faults, self._stored_by(at, nodes)
        names = list(filter(None, nodes))
        yield faults.find_for(names, TWO_WINNERS, at - SETTLED_S, until)
        # The pop may have been answered early, and then its commit may have failed.
        yield from (faults.find([Cause.FULL_PENDING], sent, until, n) for n in names)
        for node in later:
            since, until = at, self._stored_by(at, nodes)
            while (back_at := faults.end_of(_ABSENT, since, until, node)) > since:
                yield faults.find(_TAKES_COPIES, since, back_at)
                since, until = back_at + PERIOD_S, self._stored_by(back_at, nodes)
                yield faults.find(TWO_WINNERS, back_at - SETTLED_S, until)

    def _stored_by(self, at: float, nodes: set[Name | None]) -> float:
        """
        Return when the running ``nodes`` must have stored a pop, and the confirmation
        of its reply.  Until then a fault can cause a second pop.

        Delays at these nodes extend that by at most ``CONVERGE_S``; a full disk extends
        it for as long as it lasts.
        """
        faults = self._faults
        until = min(faults.after(DELAYS, at, self._confirmed_s, nodes), at + CONVERGE_S)
        freed_at = max(faults.end_of([Cause.FULL_DISK], at, until, n) for n in nodes)
        return self._stored_by(freed_at + PERIOD_S, nodes) if freed_at > at else until

    def _check_put_back(self) -> None:
        """Check that an element is put back only if a pop got no reply."""
        unanswered = [call for call in self._calls_with(Act.POP) if not call.answered]
        for number, (at, *_) in self._log.put_back.items():
            push = self._pushes[number]
            holds = any(
                pop.key == push.key
                and pop.sent < at
                and push.sent < pop.ended + self._served_s
                for pop in unanswered
            )
            pops = [pop for pop in self._calls_with(Act.POP) if pop.key == push.key]
            excuse = self._find([push, *pops], _UNDOES, push.sent - SETTLED_S, at)
            lines = f"element {number} was put back at {at:.3f} s", push
            self._demand("order", holds, excuse, *lines)

    def _by_producer(self, jobs: Sequence[int]) -> list[list[int]]:
        """
        Group jobs by the connection that pushed them.  Leave out the jobs that were not
        acknowledged, or were put back.
        """
        groups: dict[int, list[int]] = {}
        for number in jobs:
            push = self._pushes[number]
            if push.answered and number not in self._log.put_back:
                groups.setdefault(push.connection, []).append(number)
        return list(groups.values())

    def _check_listed_order(self) -> None:
        """
        Check that each reply lists a producer's elements in the order of their pushes.
        """
        for call in self._calls_with(Act.READ, Act.POP, Act.TAKE):
            in_reply = call.jobs if call.left else call.jobs[::-1]
            for jobs in self._by_producer(in_reply if call.key != MOVED else ()):
                for job, other in pairwise(jobs):
                    first, last = (self._pushes[n] for n in sorted((job, other)))
                    excuse = self._excuse_for_position(
                        first
                    ) or self._excuse_for_position(last)
                    holds = job > other if last.left else job < other
                    lines = f"element {job} is left of {other}", first, last, call
                    self._demand("order", holds, excuse, *lines)

    def _excuse_for_position(self, push: QueueCall) -> Cause | None:
        """
        Return a fault that may have repeated or delayed a push.  It counts only if the
        push did run twice, or a wall clock was wrong.
        """
        has_skew = self._faults.find((Cause.WRONG_CLOCK,), 0, push.ended)
        ran_again = self._log.pushed[push.jobs[0]] > 1
        return self._excuse_for_repeat(push) if has_skew or ran_again else None

    def _check_popped_order(self) -> None:
        """Check that a producer's elements are popped in the order of their pushes."""
        for jobs in self._by_producer(sorted(self._pops)):
            for job, other in pairwise(jobs):
                first, last = self._pushes[job], self._pushes[other]
                early, late = self._pops[job][0], self._pops[other][0]
                if late.left != last.left:
                    since = first.sent - SETTLED_S
                    excuse = self._find([first, last], NO_ORDER, since, last.ended)
                    excuse = excuse or self._excuse_for_second_pop(job)
                    lines = f"element {other} overtook {job}", first, last, late, early
                    self._demand("order", early.sent <= late.ended, excuse, *lines)

    def _check_waiting_order(self, blocking: list[QueueCall]) -> None:
        """Check that no blocked client overtakes an earlier one of the same key."""
        queued = {call: self._done_by(call.sent, self._queued_s) for call in blocking}
        for call, other in combinations(blocking, 2):
            is_behind = queued[call] < other.sent < call.ended
            if is_behind and call.key == other.key and other.jobs:
                until = self._done_by(other.ended, self._served_s)
                excuse = self._excuse_for_requeue(other.ended, until, call)
                lines = "a blocked client was overtaken", call, other
                self._demand("waiting", call.ended <= until, excuse, *lines)

    def _done_by(self, start: float, seconds: float) -> float:
        """Return when work of ``seconds`` must have ended, allowing for delays."""
        lately = start - self._handover_s
        if self._faults.find(DELAYS, lately, start + seconds):
            return self._faults.after(DELAYS, start, self._handover_s)
        return start + seconds

    def _check_not_stuck(self, call: QueueCall) -> None:
        """Check that a client did not stay blocked while its list had an element."""
        excuse = self._excuse_for_delay(call.ended, call.ended, call)
        self._verdicts.judges("queues: waiting", excuse)
        for number, (pop, *_) in self._pops.items():
            push = self._pushes[number]
            # A push that was answered early leaves its site only with its commit, and
            # so reaches the primary of the cluster that much later.
            nodes = filter(None, [push.node, *self._log.primaries.get(number, ())])
            is_remote = len(set(map(self._sites.get, nodes))) > 1
            window_s = self._log.early_answers.window_s if is_remote else 0
            start = max(
                call.sent, push.ended + window_s, *self._log.put_back.get(number, ())
            )
            end = min(call.ended, pop.ended)
            since = end - self._served_s
            waited = push.answered and push.key == call.key and start < since
            if waited and not self._excuse_for_delay(since, end, call, push, pop):
                lines = f"a client waited beside element {number}", call, push, pop
                self._demand("waiting", False, None, *lines)

    def _check_timeout(self, call: QueueCall) -> None:
        """Check that a blocking command timed out neither early nor late."""
        due = call.sent + (call.timeout_s or 0)
        if call.answered and not call.jobs and call.ended < due - 1e-3:
            raise Violation("queues", f"waiting: the timeout came early: {call}")
        if call.ended >= due:
            holds = call.ended < due + 2 * self._served_s
            excuse = self._excuse_for_delay(due, call.ended, call)
            self._demand("waiting", holds, excuse, "the timeout came late", call)

    def _check_no_error(self, call: QueueCall) -> None:
        """
        Check that a call got no error; a stop or removal excuses only errors of the
        affected node.
        """
        find, end = self._faults.find, call.ended
        excuse = find(_REFUSES, call.sent - SILENT_S, end)
        excuse = excuse or find((*_OUTSIDE, Cause.STOP), call.sent, end, call.node)
        if call.error.startswith("UNKNOWN"):
            # Excuse a request that arrived twice: a replica does not keep a long reply,
            # and so cannot give it again.
            excuse = excuse or find((Cause.DUPLICATE,), call.sent, end)
        self._demand("no error", not call.error, excuse, call)
