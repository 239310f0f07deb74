"""A real Redis, and a cluster with ports for Redis clients."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from twisted_kvs.simulation.world.redis_client import encode_command

from .harness import TWISTD, ProcessCase, start_all, wait_serving, wait_until

SEED = int(os.environ.get("KVS_ORACLE_SEED", "0"))
REDIS_8 = os.environ.get("KVS_REDIS_8_SERVER", "")
"""The program of Redis 8, if there is one; ``redis-server`` is Redis 7.0."""
REPLY_S = 60.0
IN_MEMORY = Path("/dev/shm")
Address = tuple[str, int]


def converse(at: Address, commands: Sequence[Sequence[Any]]) -> bytes:
    """Return the replies to some commands, without the address in a redirect."""
    with socket.create_connection(at, REPLY_S) as line:
        line.sendall(b"".join(encode_command(*one) for one in (*commands, ["QUIT"])))
        with line.makefile("rb") as replies:
            return re.sub(rb"(-MOVED \d+) \S+", rb"\1", replies.read())


class RedisServersCase(ProcessCase):
    """Starts servers that speak the Redis protocol."""

    def start_redis(
        self, name: str, *more: str, program: str = "redis-server"
    ) -> Address:
        """Start a Redis that keeps nothing on disk."""
        self.assertIsNotNone(shutil.which(program), f"this test needs {program}")
        host, port = name.split(":")
        options = ["--bind", host, "--port", port, "--save", "", *more]
        server = subprocess.Popen(
            [program, *options, "--protected-mode", "no"],
            cwd=self.directory,
            stdout=subprocess.DEVNULL,
        )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        at = host, int(port)
        wait_until(
            "Redis listens", lambda: socket.create_connection(at), REPLY_S
        ).close()
        return at

    def start_nodes(
        self, names: list[str], command: Sequence[str] = TWISTD, **settings: Any
    ) -> list[Address]:
        """Start a cluster, and return its ports for Redis clients."""
        ports = self.prepare_nodes(names, command=command, **settings)
        start_all(self.nodes)
        for name in names[:3]:
            wait_serving(name)
        return ports

    def _discard_nodes(self) -> None:
        for node in self.nodes:
            node.discard()

    def prepare_nodes(
        self, names: list[str], *, command: Sequence[str] = TWISTD, **settings: Any
    ) -> list[Address]:
        """Do that without starting the nodes."""
        ports = []
        # These tests compare replies.  A disk that stalls would give "UNKNOWN".
        place = tempfile.mkdtemp(dir=IN_MEMORY if IN_MEMORY.is_dir() else None)
        self.addCleanup(shutil.rmtree, place, ignore_errors=True)
        # Runs before that: a node that loses its store reports it.
        self.addCleanup(self._discard_nodes)
        for name in names:
            host, port = name.split(":")
            ports.append((host, int(port) + 50))
            listen = f"tcp:{int(port) + 50}:interface={host}"
            view, data = ",".join(names), f"{place}/{host}"
            self.node(
                name,
                command=command,
                K="3",
                VIEW=view,
                KVS_REDIS_LISTEN=listen,
                KVS_DATA_DIR=data,
                **settings,
            )
        return ports
