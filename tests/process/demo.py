"""Runs ``kvs demo`` as a process, on ports that are free."""

from __future__ import annotations

import random
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from twisted_kvs.cli.demo.cluster import READY_S
from twisted_kvs.cli.demo.plan import HOST, can_listen

from .asking import Answer, ask
from .harness import FAULTS, STOP_S, clean_environment, wait_until

NODES = 4
PORTS = 2 * NODES + 1
"""Those of the nodes, for HTTP and for Redis clients, and the page."""


def free_port(count: int) -> int:
    """Return the first of some ports in a row on which nothing listens."""
    for _ in range(100):
        first = random.randrange(20_000, 30_000)
        if all(map(can_listen, range(first, first + count))):
            return first
    raise AssertionError("no free ports")


class DemoProcess:
    """A demo, which takes orders from its standard input."""

    def __init__(
        self, directory: Path, port: int, *options: str, **settings: str
    ) -> None:
        """
        Start it and return at once.

        :param directory: where it runs, and keeps data and logs.
        :param port: of the first node.
        :param options: more options of the command.
        :param settings: variables of its environment.
        """
        count = 3 if "--shops" in options else NODES
        self.names = [f"{HOST}:{port + number}" for number in range(count)]
        self.page = f"{HOST}:{port + count}"
        self.data = directory / "demo"
        self._output = directory / "demo.txt"
        with self._output.open("wb") as output:
            self.process = subprocess.Popen(
                [
                    # As in a terminal, also if nohup runs the tests.
                    *("env", "--default-signal=HUP"),
                    *(sys.executable, "-m", "twisted_kvs", "demo", *options),
                    *("--port", str(port), "--data-dir", str(self.data)),
                ],
                cwd=directory,
                env=clean_environment(settings),
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def ready(self) -> None:
        """Wait until all nodes answer."""
        wait_until("the demo is up", lambda: "Ctrl-C" in self.printed, READY_S)

    @property
    def printed(self) -> str:
        """All that it has printed."""
        return self._output.read_text("utf-8")

    def order(self, text: str) -> Answer:
        """Send an order, as the page does."""
        return ask(self.page, "PUT", "/order", body=text.encode())

    def type_in(self, text: str) -> None:
        """Type a line into its terminal."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{text}\n".encode())
        self.process.stdin.flush()

    def discard(self) -> None:
        """Stop it, if it still runs; fail if anything went wrong in it."""
        assert self.process.stdin is not None
        with suppress(BrokenPipeError):
            self.process.stdin.close()
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(STOP_S)
        finally:
            self.process.kill()
            self.process.wait()
        logs = (self._output, *self.data.glob("*.log"))
        lines = [line for log in logs for line in log.read_text().splitlines()]
        faults = list(filter(FAULTS.search, lines))
        assert not faults, "\n".join(faults)
