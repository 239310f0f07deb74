"""Nodes behind nginx, with its defaults and as the documentation configures it."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Sequence

from tests.support.pages import MARK_OR_BLOCK
from tests.support.sources import PROJECT
from twisted_kvs.client import Client
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.payload import Payload, PayloadCodec

from .asking import ask
from .commands import CommandCase
from .harness import MIB, clean_environment, free_names, wait_until
from .nginx import MAIN

NGINX = shutil.which("nginx", path="/usr/sbin:/usr/local/sbin:/usr/bin:/usr/local/bin")
PLAIN = "server { listen %s; location / { proxy_pass http://%s; } }"


class ProxyTests(CommandCase):
    """What clients get through nginx."""

    if CommandCase.skip is None and NGINX is None:
        skip = "needs nginx"

    def proxy(self, name: str, servers: str) -> None:
        """Start nginx; clients then use it."""
        assert NGINX is not None
        place = self.directory / "nginx"
        place.mkdir()
        (place / "nginx.conf").write_text(MAIN % servers, "utf-8")
        command = [NGINX, "-p", str(place), "-c", "nginx.conf", "-e", "stderr"]
        with (place / "log").open("wb") as log:
            nginx = subprocess.Popen(command, stderr=log)
        self.addCleanup(nginx.wait)
        self.addCleanup(nginx.terminate)
        wait_until("nginx answers", lambda: ask(name, "GET", "/health/live"))
        self.environ = {"KVS_NODE": name}

    def start(self, count: int) -> tuple[str, Sequence[str]]:
        """Start a cluster; return an address for nginx and those of the nodes."""
        name, *names = free_names(count + 1)
        self.cluster(names, count)
        return name, names

    def test_nothing_but_proxy_pass(self) -> None:
        """Watch, backups and mirrors work, though nginx buffers answers."""
        name, [node] = self.start(1)
        self.proxy(name, PLAIN % (name, node))
        self.kvs("put", "w/1", "tea")
        watch = subprocess.Popen(
            [sys.executable, "-m", "twisted_kvs", "watch", "w/"],
            env=clean_environment(self.environ),
            stdout=subprocess.PIPE,
        )
        with watch:
            self.addCleanup(watch.kill)
            assert watch.stdout is not None
            self.assertEqual(watch.stdout.readline(), b'w/1 = "tea"\n')
            watch.terminate()
        self.assertIn(b'"key":"w/1"', self.kvs("export"))
        with Client(name) as kvs, kvs.mirror("w/") as copy:
            kvs.put("w/2", "milk")
            wait_until("the write arrives", lambda: copy.get("2") == "milk", 2.0)

    def test_configuration_of_the_documentation(self) -> None:
        """Any key, large values, bulk loads and long payloads pass."""
        name, names = self.start(3)
        page = (PROJECT / "docs/operations/deployment.md").read_text("utf-8")
        blocks = MARK_OR_BLOCK.finditer(page)
        [servers] = (part["text"] for part in blocks if part["kind"] == "nginx")
        servers = servers.replace("listen 8080", f"listen {name}")
        for number, node in enumerate(names, 21):
            servers = servers.replace(f"10.0.0.{number}:8080", node)
        self.proxy(name, servers)
        with Client(name) as kvs:
            for key in ("a//b", "a/../b", "a%2Fb", "a b?c"):
                kvs.put(key, key)
                self.assertEqual(kvs.get(key), key)
            self.assertEqual(len(list(kvs.keys())), 4)
            kvs.put("large", b"x" * MIB)
        backup = self.directory / "backup"
        self.assertGreater(backup.write_bytes(self.kvs("export")), MIB)
        self.kvs("import", "--overwrite", str(backup))
        codec = PayloadCodec(Secrets([DEFAULT_SECRET]))
        vector = {Actor(f"{names[0]}#{number:016x}"): 1 for number in range(500)}
        payload = codec.encode(Payload(vector, 0))
        self.assertGreater(len(payload), 4096)
        headers = {"KVS-Causal-Payload": payload}
        missing = ask(name, "GET", "/kv-store/missing", headers=headers)
        self.assertEqual(missing.status, 404)
        self.assertGreater(len(missing.headers["kvs-causal-payload"]), 4096)
        # The web UI may write, and a page under a rebound name reads nothing.
        own, rebound = {"Origin": f"http://{name}"}, {"Host": "evil.example.com"}
        statuses = [
            ask(name, "DELETE", "/kv-store/large", headers=own).status,
            ask(name, "GET", "/v1/keys", headers=rebound).status,
        ]
        self.assertEqual(statuses, [200, 403])
