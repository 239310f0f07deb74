"""Redis clients with one URL, behind the HAProxy that ``kvs init`` configures."""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from twisted_kvs.service.env_file import read_env_file

from .harness import ProcessCase, clean_environment, free_names, wait_until

HAPROXY = shutil.which("haproxy", path="/usr/sbin:/usr/local/sbin:/usr/bin")
QUESTION = "GET-MASTER-ADDR-BY-NAME", "kvs"


class HaproxyTests(ProcessCase):
    """Three nodes with TLS and tokens."""

    if HAPROXY is None:
        skip = "needs haproxy"

    def spawn(self, *command: object, **settings: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            list(map(str, command)),
            env=clean_environment(settings),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def setUp(self) -> None:
        """Start what ``kvs init`` has written."""
        super().setUp()
        self.files = Path(self.mktemp()).absolute()
        names = free_names(3)
        port = int(names[0].split(":")[1])
        kvs = Path(sys.executable).parent / "kvs"
        options = f"--dir={self.files}", f"--redis-port={port + 10}"
        self.assertEqual(self.spawn(kvs, "init", *options, *names).wait(), 0)
        self.servers = {}
        for path in self.files.glob("*/node.env"):
            settings = read_env_file(str(path))
            host = settings["IPPORT"].split(":")[0]
            self.servers[f"{host}:{settings['KVS_REDIS_LISTEN']}"] = self.spawn(
                kvs, "serve", "--env-file", path, KVS_DATA_DIR=str(path.parent / "data")
            )
        listen = f"127.0.0.1:{port + 20}"
        config = self.files / "haproxy.cfg"
        self.spawn(HAPROXY, "-db", "-f", config, KVS_BALANCER=listen)
        token = read_env_file(str(self.files / "client.env"))["KVS_TOKEN"]
        self.url = f"rediss://:{token}@{listen}?ssl_ca_certs={self.files}/ca.crt"

    def primary(self) -> str:
        """Wait until new connections reach the primary; return its address."""
        import redis  # The README's test command does without it.

        def reached() -> str:
            with (
                contextlib.suppress(redis.RedisError),
                redis.Redis.from_url(self.url, socket_timeout=2) as client,
            ):
                named = client.execute_command("SENTINEL", *QUESTION) or []
                address = b":".join(named).decode()
                return address if client.client_info()["laddr"] == address else ""
            return ""

        def is_settled() -> bool:
            found[:] = {reached() for _ in range(6)}
            return len(found) == 1 and all(found)

        found: list[str] = []
        wait_until("all connections reach the primary", is_settled, 60)
        return found[0]

    def test_follows_the_primary(self) -> None:
        """Through a freeze and ``kill -9``; a client of a frozen node is not stuck."""
        import redis

        first = self.primary()
        with redis.Redis.from_url(self.url, socket_timeout=60) as client:
            self.assertEqual(client.incr("n"), 1)
            self.servers[first].send_signal(signal.SIGSTOP)
            second = self.primary()
            self.assertNotEqual(second, first)
            self.assertEqual(client.get("n"), b"1")
        self.servers[second].kill()
        self.assertNotIn(self.primary(), (first, second))
