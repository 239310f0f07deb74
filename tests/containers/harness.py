"""
Nodes as containers with fixed addresses, on a network of the test's own.

They are asked from outside, at their addresses, which this machine reaches.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from functools import wraps
from itertools import islice
from unittest import SkipTest

from twisted.trial.unittest import FailTest, SynchronousTestCase

from tests.process import asking
from tests.process.balancing import is_ready
from tests.process.harness import CONVERGE_S, FAULTS, wait_until
from tests.process.timing import limit_s

from .docker import (
    IMAGE,
    OURS,
    PREFIX,
    DockerFailed,
    discard,
    docker,
    is_gone,
    is_mine,
    make_network,
)

PORT = 8080
LOG_LINES_SHOWN = 40


class Container:
    """One node."""

    def __init__(self, *, ip: str, network: str, arguments: Sequence[str] = ()) -> None:
        """
        Prepare; nothing is started yet.

        :param ip: its fixed address; further ones have their own container.
        :param arguments: of ``docker run``: its settings, among others.
        """
        self.ip = ip
        self.network = network
        self.arguments = list(arguments)
        self.id = f"{PREFIX}-{ip.replace('.', '-')}"
        self.name = f"{ip}:{PORT}"
        """Where it is asked from outside."""

    def run(self) -> None:
        """Make it and start it."""
        address = (f"--net={self.network}", f"--ip={self.ip}")
        named = ("--name", self.id, "--detach")
        docker("run", *named, *OURS, *address, *self.arguments, IMAGE)

    def start(self) -> None:
        """Start it again, with its data."""
        docker("start", self.id)

    def stop(self) -> None:
        """
        Stop the node in order.

        :raises AssertionError: if it had to be killed, or went wrong.
        """
        docker("stop", self.id)
        status = self.inspect("{{.State.ExitCode}}")
        assert status == "0", f"exit status {status}\n{self.tail()}"

    def discard(self) -> None:
        """Remove it, but no volume that has a name."""
        docker("rm", "--force", "--volumes", self.id)

    def inspect(self, what: str) -> str:
        """Ask the engine about it."""
        return docker("inspect", "--format", what, self.id)

    def within(self, *command: str) -> str:
        """Run a command in it."""
        return docker("exec", self.id, *command)

    def ready(self) -> None:
        """Wait until clients may ask it."""
        wait_until(f"{self.name} is ready", lambda: is_ready(self.name), limit_s(20))

    @property
    def log_text(self) -> str:
        """All that it has said; nothing, if it is not there."""
        try:
            return docker("logs", self.id)
        except DockerFailed as error:
            return str(error)

    def tail(self) -> str:
        """Return the last lines that it has said."""
        lines = self.log_text.splitlines()[-LOG_LINES_SHOWN:]
        return "\n".join([f"  {self.id}:", *(f"    {line}" for line in lines)])


class ContainerCase(SynchronousTestCase):
    """A test with containers on a network of its own."""

    def setUp(self) -> None:
        """Create a network; remove everything at the end."""
        discard(is_gone)
        self.addCleanup(discard, is_mine)
        self.network, self.ips = make_network()
        self.containers: list[Container] = []
        self._check_logs()

    def container(self, *arguments: str, ip: str, **settings: str) -> Container:
        """
        Prepare a node.

        :param arguments: of ``docker run``.
        :param settings: variables of its environment.
        """
        variables = [f"--env={key}={value}" for key, value in settings.items()]
        new = Container(ip=ip, network=self.network, arguments=[*arguments, *variables])
        self.containers.append(new)
        return new

    def cluster(self, count: int = 4, *, k: int = 3) -> list[Container]:
        """Start nodes that know each other; return when all are ready."""
        names = [f"{ip}:{PORT}" for ip in self.ips[:count]]
        settings = {"K": str(k), "VIEW": ",".join(names)}
        nodes = [
            self.container(ip=ip, IPPORT=name, **settings)
            for ip, name in zip(self.ips, names, strict=False)
        ]
        for node in nodes:
            node.run()
        for node in nodes:
            node.ready()
        return nodes

    def volume(self, name: str) -> str:
        """Make a volume that outlives containers, and give its name."""
        return docker("volume", "create", *OURS, f"{PREFIX}-{name}")

    def wait_agree(self, nodes: Sequence[Container], wanted: dict[str, str]) -> None:
        """Wait until all nodes give these values, none of them as stale."""
        began = time.monotonic()

        # What was written last is what is lacking most likely.
        keys = list(reversed(wanted))

        def differences() -> list[str]:
            found = (
                f"{node.name} {key}: {answer}"
                for key in keys
                for node in nodes
                for answer in [asking.get(node.name, key)]
                if answer.stale or answer.fields.get("value") != wanted[key]
            )
            return list(islice(found, 1))

        try:
            wait_until("all agree", lambda: not differences(), CONVERGE_S)
        except FailTest as error:
            raise FailTest("\n".join([str(error), *differences()])) from None
        print(f"  all agreed within {time.monotonic() - began:.2f} s")

    def _tails(self) -> Iterator[str]:
        return (node.tail() for node in self.containers)

    def _faults(self) -> list[str]:
        return [
            f"{node.id}: {line}"
            for node in self.containers
            for line in node.log_text.splitlines()
            if FAULTS.search(line)
        ]

    def _check_logs(self) -> None:
        # Before the clean-up, which removes the logs.
        method = getattr(self, self._testMethodName)

        @wraps(method)
        def run() -> None:
            try:
                method()
                self.assertEqual(self._faults(), [])
            except SkipTest:
                raise
            except BaseException:
                print("", f"logs of {self.id()}:", *self._tails(), sep="\n")
                raise

        setattr(self, self._testMethodName, run)
