"""The client library on real nodes, which are killed, stopped and started again."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import subprocess
import sys
import time
from threading import Thread

import trustme

from tests.support.client.promises import Kind
from twisted_kvs.client import Client, NoNodeReached

from . import clients
from .asking import status
from .harness import (
    ProcessCase,
    clean_environment,
    free_names,
    start_all,
    wait_serving,
)

PROGRAMS = ("blocking", "with_asyncio", "with_twisted")
"""The same with ``Client``, ``AsyncClient`` and ``TwistedClient``."""
PROGRAM_S = 30.0


class PromiseTests(ProcessCase):
    """The three clients keep their promises."""

    def keep_all(self, kind: Kind) -> None:
        """Run all tests of the promises on one cluster."""
        self.cluster(free_names(4), 3)
        for name in dir(clients.RealPromises):
            if name.startswith("test_"):
                clients.RealPromises(name, self, kind).keep()

    def test_client(self) -> None:
        """``Client`` does."""
        self.keep_all(clients.Blocking())

    def test_async_client(self) -> None:
        """``AsyncClient`` does."""
        kind = clients.WithAsyncio()
        self.addCleanup(kind.loop.close)
        self.keep_all(kind)

    def test_twisted_client(self) -> None:
        """``TwistedClient`` does."""
        kind = clients.WithTwisted()
        self.addCleanup(kind.reactor.fireSystemEvent, "shutdown")
        self.keep_all(kind)


class SuspendedTests(ProcessCase):
    """A node that stood still has requests in its socket that are out of date."""

    def test_late_writes(self) -> None:
        """A write that its client has made elsewhere does not replace later ones."""
        names = free_names(3)
        self.cluster(names, 3)
        with Client(names) as kvs:
            kvs.put("k", 0)
            self.named(names[0]).pause()
            kvs.put("k", 1)
            kvs.put("k", 2)
            self.named(names[0]).resume()
            # It answers this one after those that came before.
            wait_serving(names[0])
            with Client(names[0], payload=kvs.payload) as other:
                self.assertEqual(other.get("k"), 2)
                self.assertEqual(len(other.versions("k").versions), 1)


class TlsFront:
    """Takes connections with TLS in front of a node."""

    def __init__(self, name: str, authority: trustme.CA) -> None:
        self._to = name.split(":")
        self._context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        authority.issue_cert("localhost").configure_cert(self._context)
        self._loop = asyncio.new_event_loop()
        listening = asyncio.start_server(self._relay, "127.0.0.1", 0, ssl=self._context)
        self._server = self._loop.run_until_complete(listening)
        self.port = self._server.sockets[0].getsockname()[1]
        self._thread = Thread(target=self._loop.run_forever)
        self._thread.start()

    def stop(self) -> None:
        """Close everything."""
        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end(self) -> None:
        self._server.close()
        relays = asyncio.all_tasks() - {asyncio.current_task()}
        for relay in relays:
            relay.cancel()
        await asyncio.gather(*relays, return_exceptions=True)

    async def _relay(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        answers, requests = await asyncio.open_connection(*self._to)

        async def copy(
            source: asyncio.StreamReader, target: asyncio.StreamWriter
        ) -> None:
            while piece := await source.read(2**16):
                target.write(piece)
            target.close()

        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(copy(reader, requests), copy(answers, writer))


class TlsTests(ProcessCase):
    """Clients ask over TLS, and only nodes with a certificate that they trust."""

    def keep(self, kind: Kind) -> None:
        """Ask a node, with the right CA; each mistake is an error with its cause."""
        [name] = free_names(1)
        node = self.node(name)
        node.start()
        node.ready()
        authority = trustme.CA()
        front = TlsFront(name, authority)
        self.addCleanup(front.stop)
        ca = self.directory / "ca.crt"
        authority.cert_pem.write_to_path(str(ca))
        url = f"https://localhost:{front.port}"
        kvs = kind.connect(url, ca=str(ca))
        self.addCleanup(kvs.close)
        value = "x" * 500_000
        kind.wait(kvs.put("k", value))
        self.assertEqual(kind.wait(kvs.get("k")), value)
        (self.directory / "empty").touch()
        for node_url, file, cause in (
            (url, "", "certificate verify failed: it is not from a CA that"),
            (f"127.0.0.1:{front.port}", ca, "it is for other names"),
            (name, ca, "it does not speak TLS"),
            (url, self.directory / "gone", "CA file .*/gone: No such file"),
            (url, self.directory / "empty", "CA file .*/empty: no certificate"),
        ):
            with self.assertRaisesRegex(NoNodeReached, cause):
                kind.wait(kind.connect(node_url, ca=str(file)).put("k", 1))

    def test_client(self) -> None:
        """``Client`` does."""
        self.keep(clients.Blocking())

    def test_async_client(self) -> None:
        """``AsyncClient`` does."""
        kind = clients.WithAsyncio()
        self.addCleanup(kind.loop.close)
        self.keep(kind)

    def test_twisted_client(self) -> None:
        """``TwistedClient`` does."""
        kind = clients.WithTwisted()
        self.addCleanup(kind.reactor.fireSystemEvent, "shutdown")
        self.keep(kind)


class ProgramTests(ProcessCase):
    """Programs of twenty lines survive the death of every node."""

    def test_every_node_is_killed(self) -> None:
        """No exception, own writes are read, and no write is made twice."""
        names = free_names(4)
        self.cluster(names, 3)
        running = [self.count_with(program, names) for program in PROGRAMS]
        for name in names:
            time.sleep(1.0)
            self.named(name).kill()
            time.sleep(1.0)
            start_all([self.named(name)])
            if name != names[3]:
                wait_serving(name)
        with Client(names) as kvs:
            kvs.put("stop", True)
        counted = 0
        for program in running:
            printed, _ = program.communicate(timeout=PROGRAM_S)
            self.assertEqual(program.returncode, 0, program.args)
            self.assertGreater(int(printed), 100, program.args)
            counted += int(printed)
        # Every write has a number of its own, so that one that was made twice shows.
        made = sum(status(names[0])["version_vector"].values())
        deaths = len(names) * len(PROGRAMS)
        twice = made - counted - 1
        self.assertIn(twice, range(deaths + 1), "more writes than deaths explain")

    def count_with(self, program: str, names: list[str]) -> subprocess.Popen[str]:
        """Start a program that counts in a key of its own."""
        running = subprocess.Popen(
            [
                *(sys.executable, "-m", f"tests.process.programs.{program}"),
                *(",".join(names), program),
            ],
            env=clean_environment({}),
            stdout=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(running.kill)
        return running


class ImportTests(ProcessCase):
    """Scripts start fast."""

    def test_imports(self) -> None:
        """Importing the library loads no event loop and no HTTP library."""
        slow = {"asyncio", "http", "inspect", "msgspec", "ssl", "treq", "twisted"}
        code = f"import sys, twisted_kvs.client; print({slow} & set(sys.modules))"
        printed = subprocess.run(
            [sys.executable, "-c", code],
            env=clean_environment({}),
            capture_output=True,
            check=True,
            text=True,
        )
        self.assertEqual(printed.stdout, "set()\n")
