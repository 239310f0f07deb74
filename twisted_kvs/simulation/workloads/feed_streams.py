"""
Clients that keep a stream of the change feed open, also at a proxy.

Rule: R26, feed.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial

from twisted.internet.defer import CancelledError, ensureDeferred

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.versions import visible
from twisted_kvs.node import Node
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.values import durable_values

from .clients import Clients

DELIVERY_S = 3.0
"""
The time in which a write must reach a reader: enough for a push and a relay between
distant sites.
"""


class FeedStreams:
    """Checks that a write wakes the readers; ``feed_readers.py`` checks the pages."""

    def __init__(self, testbed: Testbed, clients: Clients) -> None:
        self._testbed, self._clients = testbed, clients

    @operation
    def follow_feed(self, node: int, writer: int, key: int) -> None:
        """
        Check that two readers who wait at a node get a new write of a key in time.
        """
        testbed, clients, cluster = self._testbed, self._clients, self._testbed.cluster
        process, began = testbed.awake(node), cluster.clock.seconds()
        if process is None:
            return
        name, copies = clients.key(key), (dict[str, bytes](), dict[str, bytes]())
        streams = [ensureDeferred(_follow(process.node, copy)) for copy in copies]
        cluster.advance(0.02)
        clients.put(0, writer, key)
        clients.finish()

        def have_caught_up() -> bool:
            replicas = filter(testbed.has_all, cluster.nodes.values())
            shown = [visible(durable_values(one)(name)) for one in replicas]
            values = {one and one.value for one in shown}
            return all(copy.get(name) in values for copy in copies)

        excuse = partial(clients.may_be_stale, began, process, [testbed.at(writer)])
        cluster.advance(0.3 if excuse() else DELIVERY_S, until=have_caught_up)
        if testbed.monitor.is_strict and not excuse():
            testbed.verdicts.count("feed: streams")
            with checking("feed"):
                assert have_caught_up(), f"the readers at {process.name} have {copies}"
        for stream in streams:
            stream.addErrback(testbed.failed).cancel()


async def _follow(node: Node, copy: dict[str, bytes]) -> None:
    with suppress(KVSError, CancelledError):
        opening = node.watch(WatchOptions(prefix="k"), EMPTY_PAYLOAD, ends=False)
        with closing(await opening) as watch:
            while page := await watch.next():
                if page.reset:
                    copy.clear()
                for entry in page.entries:
                    copy.pop(entry.key, None)
                    if entry.value:
                        copy[entry.key] = entry.value
