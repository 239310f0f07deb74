"""Catching up, where time passes while the node works."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.options import Attempt, RequestOptions
from twisted_kvs.core.settings import Settings
from twisted_kvs.requests.freshness.staleness import StalenessBound
from twisted_kvs.runtime.environment import Moment

Fake: Any = SimpleNamespace


class SlowPullTests(SynchronousTestCase):
    """A real reactor refuses a timer in the past."""

    def test_time_is_up_while_a_pull_begins(self) -> None:
        """The wait ends at once, without an error."""
        clock = Clock()

        def pull(*_: object, **__: object) -> Deferred[None]:
            clock.advance(2)
            return Deferred()

        settings = Fake(
            staleness_wait_s=1, answer_reserve_s=0, connect_s=1, busy_wait_s=0
        )
        runtime = Fake(clock=clock, now=clock.seconds, settings=settings, wall_us=int)
        runtime.moment = lambda *_: Moment(0, 0)
        members = Fake(sites=Fake(longest_delay_s=lambda _: 0))
        staleness_bound = StalenessBound(
            runtime, members, Fake(), Fake(), pulls=Fake(pull=pull)
        )
        self.patch(staleness_bound, "_behind", lambda *_: ["peer"])
        request = Fake(options=Fake(max_staleness_s=0), deadline=10)
        caught_up = Deferred.fromCoroutine(staleness_bound.catch_up(request))
        self.assertEqual([call.getTime() for call in clock.getDelayedCalls()], [2])
        clock.advance(0)
        self.successResultOf(caught_up)


class SilentReplicaTests(SynchronousTestCase):
    """A replica has answered neither a request, nor the pull after it."""

    def test_only_a_condition_waits_again(self) -> None:
        """The further steps of a plain command would take more than its second."""
        clock, silent = Clock(), Name("silent")
        runtime = Fake(clock=clock, now=clock.seconds, settings=Settings())
        members = Fake(peers={silent}, sites=Fake(longest_delay_s=lambda _: 0))
        pulls = Fake(pull=lambda *_, **__: Deferred())
        bound = StalenessBound(runtime, members, Fake(), Fake(), pulls=pulls)

        def waits(*, conditional: bool) -> bool:
            options = RequestOptions(attempt=Attempt(tried=(silent,)))
            request = Fake(options=options, conditional=conditional, deadline=10)
            pulling = Deferred.fromCoroutine(bound.pull_from([silent], request))
            has_ended = pulling.called
            clock.advance(0.2)
            self.successResultOf(pulling)
            return not has_ended

        found = [waits(conditional=one) for one in (False, False, True)]
        self.assertEqual(found, [True, False, True])
        clock.advance(1)
        self.assertTrue(waits(conditional=False))
