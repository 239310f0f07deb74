"""The clients of real nodes, and how these nodes die and come back."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.selectreactor import SelectReactor
from twisted.python.failure import Failure

from tests.support.client import promises
from twisted_kvs.client import AsyncClient, Client, TwistedClient

from .harness import ProcessCase, wait_serving


class Blocking:
    """Makes clients that block."""

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        """Make one."""
        return Client(nodes, **options)

    def wait(self, result: Any) -> Any:
        """Return the result of a call."""
        return result


class WithAsyncio:
    """Makes clients for an event loop of their own."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        """Make one."""
        return AsyncClient(nodes, **options)

    def wait(self, result: Any) -> Any:
        """Return the result of a call."""
        return self.loop.run_until_complete(result)


class WithTwisted:
    """Makes clients for a reactor of their own."""

    def __init__(self) -> None:
        self.reactor = SelectReactor()
        self.reactor.startRunning(installSignalHandlers=False)

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        """Make one."""
        return TwistedClient(nodes, reactor=self.reactor, **options)

    def wait(self, result: Any) -> Any:
        """Return the result of a call."""
        ended: list[Any] = []
        waiting: Deferred[Any] = ensureDeferred(result)
        waiting.addBoth(ended.append)
        while not ended:
            self.reactor.iterate(0.1)
        if isinstance(ended[0], Failure):
            ended[0].raiseException()
        return ended[0]


class RealPromises(promises.Promises):
    """The promises that hold in memory, on the nodes of a test."""

    def __init__(self, name: str, test: ProcessCase, kind: promises.Kind) -> None:
        super().__init__(name)
        self.names = [node.name for node in test.nodes]
        self.kind = kind
        self._test = test
        self._killed: list[str] = []
        self._hung: list[str] = []

    def kill(self, name: str) -> None:
        self._test.named(name).kill()
        self._killed.append(name)

    def hang(self, name: str) -> None:
        self._test.named(name).pause()
        self._hung.append(name)

    def keep(self) -> None:
        """Run the test, then let the nodes be as before."""
        try:
            getattr(self, self._testMethodName)()
        finally:
            self.doCleanups()
        for name in self._hung:
            self._test.named(name).resume()
        for name in self._killed:
            self._test.named(name).start()
        for name in self.names:
            self._test.named(name).ready()
        for name in self.names[:3]:
            wait_serving(name)
        with Client(self.names) as kvs:
            while found := list(islice(kvs.keys(), 500)):
                with kvs.batch(acks=3) as batch:
                    for key in found:
                        batch.delete(key)
