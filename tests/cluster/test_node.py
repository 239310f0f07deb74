"""A background task that fails does not keep the others from their work."""

from __future__ import annotations

from functools import partial

from twisted.logger import capturedLogs, formatEvent

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.runtime.workers import Stops, Worker, Workers


def _fail() -> None:
    raise ZeroDivisionError


class WorkerTests(ClusterCase):
    """Each failure is logged with the name of its worker."""

    def test_a_failing_task_skips_no_other(self) -> None:
        self.start(1, k=1)
        workers, ran = self.node(0).workers.by_name, list[str]()
        beating = [name for name, worker in workers.items() if worker.beat]
        for name in beating:
            workers[name].beat = partial(ran.append, name)
        workers["compaction"].beat = _fail
        with capturedLogs() as logged:
            self.node(0).beat()
        self.assertEqual(ran, [name for name in beating if name != "compaction"])
        self.assertIn("internal error in compaction", formatEvent(logged[0]))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_no_reader_of_the_feed_reads_after_the_stop(self) -> None:
        self.start(1, k=1)
        node = self.node(0)
        stopped = node.stop()
        self.cluster.advance(2, until=lambda: stopped.called)
        late = node.requests.reading.watches.waiters.wait_to_read()
        self.cluster.advance(1)
        self.assertNoResult(late)

    def test_workers_stop_in_reverse_although_one_fails(self) -> None:
        stopped = list[str]()
        workers = {name: Worker(stop=partial(stopped.append, name)) for name in "abcd"}
        workers["c"].stop, workers["d"].stops = _fail, Stops.LAST
        Workers(workers).stop(Stops.AFTER_REQUESTS)
        self.assertEqual(stopped, ["b", "a"])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
