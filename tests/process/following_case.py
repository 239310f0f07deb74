"""Runs ``kvs`` commands that follow a real Redis."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from pathlib import Path

from .commands import CommandCase
from .demo import free_port
from .harness import clean_environment, free_names, start_all, wait_until
from .redis_contents import PROGRAM
from .redis_servers import REPLY_S, Address, RedisServersCase

READY = "all keys are copied"


def url(at: Address) -> str:
    """Return the URL of a Redis."""
    return "redis://{}:{}".format(*at)


class FollowingCase(CommandCase, RedisServersCase):
    """One node, and commands that run beside the test."""

    def begin(self, **settings: str) -> None:
        """Start a node."""
        [self.name] = free_names(1)
        [self.ours] = self.prepare_nodes([self.name], **settings)
        start_all(self.nodes)
        self.environ = {"KVS_NODE": self.name}

    def server(self, *options: str, port: int = 0) -> Address:
        """Start a Redis; ``self.redis`` is its process."""
        at = "127.0.0.1", port or free_port(1)
        address = "--bind", at[0], "--port", str(at[1])
        self.redis = subprocess.Popen(
            [PROGRAM, *address, "--save", "", *options],
            cwd=self.directory,
            stdout=subprocess.DEVNULL,
        )
        self.addCleanup(self.redis.wait)
        self.addCleanup(self.redis.kill)
        wait_until(
            "Redis listens", lambda: socket.create_connection(at), REPLY_S
        ).close()
        return at

    def spawn(self, *arguments: str) -> None:
        """Start ``kvs``; ``self.log`` gets all that it prints."""
        self.log = Path(self.mktemp()).absolute()
        with self.log.open("wb") as log:
            self.command = subprocess.Popen(
                [sys.executable, "-m", "twisted_kvs", *arguments],
                env=clean_environment(self.environ),
                stdout=log,
                stderr=log,
            )
        self.addCleanup(self.command.wait)
        self.addCleanup(self.command.kill)

    def wait_for(self, text: str, count: int = 1) -> None:
        """Wait until the command has printed a text so often."""

        def look() -> bool:
            has_ended, said = self.command.poll() is not None, self.log.read_text()
            self.assertTrue(said.count(text) >= count or not has_ended, said)
            return said.count(text) >= count

        wait_until(f"kvs says {text!r}", look, REPLY_S)

    def ended(self, status: int, *, interrupt: bool = True) -> str:
        """Press Ctrl-C, check the exit status, and return all that was printed."""
        if interrupt:
            self.command.send_signal(signal.SIGINT)
        self.assertEqual(self.command.wait(REPLY_S), status, self.log.read_text())
        return self.log.read_text()
