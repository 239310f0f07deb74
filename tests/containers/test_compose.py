"""``compose.yaml``: four nodes by one command."""

from __future__ import annotations

import contextlib
import json
import random
import secrets
import subprocess
from pathlib import Path

from tests.process.asking import ask, get, is_replica, put
from tests.process.balancing import HAPROXY, is_ready
from tests.process.harness import PROJECT, wait_until
from tests.process.timing import limit_s
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token

from .docker import IMAGE, OURS, PREFIX, command
from .harness import ContainerCase

COMPOSE = PROJECT / "compose.yaml"
SERVICES = [f"kvs{n}" for n in range(1, 5)]


class ComposeTests(ContainerCase):
    """Up, restarted, down and up again."""

    def setUp(self) -> None:
        """Label what compose creates, and use addresses that no other cluster has."""
        super().setUp()
        labels = {"labels": dict([OURS[1].split("=")])}
        services = {name: {"image": IMAGE, **labels} for name in SERVICES}
        net = f"10.{random.randrange(64, 250)}.{random.randrange(256)}"
        # A network is taken from the last file as a whole.
        ipam = {"ipam": {"config": [{"subnet": f"{net}.0/24"}]}}
        ours = {
            "services": services,
            "volumes": dict.fromkeys([*SERVICES, "files"], labels),
            "networks": {"kvs": labels | ipam},
        }
        self.override = Path(self.mktemp()).absolute()
        self.override.write_text(json.dumps(ours), "utf-8")
        address = f"127.{random.randrange(1, 255)}.{random.randrange(256)}.1"
        self.settings = {
            "COMPOSE_PROJECT_NAME": PREFIX,
            "KVS_NET": net,
            "KVS_PUBLISH": address,
        }
        self.names = [f"{address}:{8080 + n}" for n in range(1, 5)]

    def test_one_command(self) -> None:
        """Replicas and a proxy, with both ports; data outlives killed containers."""
        import redis  # The README's test command does without it.

        self.compose("up", "--detach", "--no-build")
        self.wait_ready()
        roles = [is_replica(name) for name in self.names]
        self.assertEqual(roles, [True, True, True, False])
        written = put(self.names[3], "key", "value")
        self.assertEqual(written.status, 201)
        host = self.settings["KVS_PUBLISH"]
        for port in range(6381, 6385):
            with redis.Redis(host, port) as client:
                self.assertEqual(client.get("key"), b"value")
            sentinel = redis.Sentinel([(host, port)])
            self.assertEqual(sentinel.discover_master("kvs")[0], host)
            with sentinel.master_for("kvs") as client:
                self.assertEqual(client.get("key"), b"value")
        self.compose("restart", "kvs2")
        self.wait_ready()
        self.compose("kill")
        self.compose("down")
        self.compose("up", "--detach", "--no-build")
        self.wait_ready()
        for name in self.names:
            read = get(name, "key", written.payload)
            self.assertEqual((read.fields["value"], read.stale), ("value", False))
        self.compose("down", "--volumes")

    def test_balancer(self) -> None:
        """The balancer's file leads to the primary; this machine's HAProxy runs it."""
        import redis

        if HAPROXY is None:
            self.skipTest("needs haproxy")
        self.compose("up", "--detach", "--no-build")
        self.wait_ready()
        host = self.settings["KVS_PUBLISH"]
        balancer = subprocess.Popen(
            [HAPROXY, "-q", "-db", "-f", PROJECT / "deploy/haproxy.cfg"],
            env={"KVS_NET": self.settings["KVS_NET"], "KVS_BALANCER": f"{host}:6379"},
        )
        self.addCleanup(balancer.wait)
        self.addCleanup(balancer.kill)

        def reached() -> str:
            with contextlib.suppress(redis.RedisError), redis.Redis(host) as client:
                return str(client.client_info()["laddr"]).replace("6379", "8080")
            return ""

        def is_led() -> bool:
            [node, *others] = {reached() for _ in range(8)}
            if others or not node:
                return False
            return ask(node, "GET", "/health/primary").status == 200

        wait_until("clients reach the primary", is_led, limit_s(20))
        self.compose("kill", f"kvs{reached().partition(':')[0][-1]}")
        wait_until("they reach the next one", is_led, limit_s(30))
        self.compose("down", "--volumes")

    def test_files(self) -> None:
        """Secrets come from a directory; the nodes notice a new auth file in it."""
        files = Path(self.mktemp()).absolute()
        files.mkdir()
        old, new = secrets.token_hex(), secrets.token_hex()
        (files / "secrets").write_text(secrets.token_hex())
        (files / "auth").write_text(old)
        self.settings |= {
            "KVS_FILES": str(files),
            "KVS_SECRET_FILE": "/run/kvs/secrets",
            "KVS_AUTH_FILE": "/run/kvs/auth",
        }
        self.compose("up", "--detach", "--no-build")
        self.wait_ready()
        self.assertEqual(self.statuses(None), {401})
        self.assertEqual(self.statuses(old), {404})
        (files / "new").write_text(new)
        (files / "new").replace(files / "auth")
        wait_until("they notice", lambda: self.statuses(new) == {404})
        self.assertEqual(self.statuses(old), {401})
        self.compose("down", "--volumes")

    def statuses(self, secret: str | None) -> set[int]:
        """Read a key at each node, with a token that this secret has signed."""
        headers = {}
        if secret is not None:
            token = AccessToken("test", frozenset({"read"}), "", 1e10)
            text = encode_token(token, secret.encode())
            headers["Authorization"] = f"Bearer {text}"
        path = "/kv-store/nothing"
        return {ask(name, "GET", path, headers=headers).status for name in self.names}

    def compose(self, *arguments: str) -> None:
        """Run a command of compose."""
        files = ("--file", str(COMPOSE), "--file", str(self.override))
        command("docker-compose", *files, *arguments, settings=self.settings)

    def wait_ready(self) -> None:
        """Wait until clients may ask all."""
        wait_until("all are ready", lambda: all(map(is_ready, self.names)), limit_s(20))
