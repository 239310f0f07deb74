"""The failover example of the documentation, on real nodes."""

from __future__ import annotations

import re
import secrets
import subprocess
import sys
import time

import trustme

from tests.support.certificates import write_certificate
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token

from .harness import (
    PROJECT,
    START_S,
    ProcessCase,
    clean_environment,
    free_names,
    wait_until,
)

NAMED = "print(redis.get('colour').decode(), *sentinels.discover_master('kvs'))"


class ExampleTests(ProcessCase):
    """The example runs as it is printed, with the addresses of three nodes."""

    def setUp(self) -> None:
        """Choose the addresses."""
        super().setUp()
        self.names = free_names(3)
        parts = [name.split(":") for name in self.names]
        self.ports = [(host, int(port) + 50) for host, port in parts]

    def start(self, **settings: str) -> None:
        """Start the nodes."""
        for name, (host, port) in zip(self.names, self.ports, strict=True):
            own = {"K": "3", "VIEW": ",".join(self.names), **settings}
            self.node(name, KVS_REDIS_LISTEN=f"{host}:{port}", **own).start()  # type: ignore[arg-type] # only variables

    def run_example(self, nodes: list[tuple[str, int]], **variables: str) -> str:
        """Run the example; return the value and the master, or else the error."""
        page = (PROJECT / "docs/guide/redis.md").read_text()
        blocks = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
        [example] = [block for block in blocks if "Sentinel(" in block]
        example, count = re.subn(r"(?m)^nodes = .*", f"nodes = {nodes}", example)
        self.assertEqual(count, 1)
        done = subprocess.run(
            [sys.executable, "-c", example + NAMED],
            env=clean_environment(variables),
            capture_output=True,
            text=True,
            timeout=START_S,
            check=False,
        )
        return (done.stdout + done.stderr).strip()

    def check_failover(self, **variables: str) -> None:
        """Check that all nodes name one, and that the example goes on without it."""

        def agreed() -> tuple[str, int] | None:
            told = {self.run_example([port], **variables) for port in self.ports}
            found = [x for x in self.ports if told == {f"green {x[0]} {x[1]}"}]
            return found[0] if found else None

        master = wait_until("all nodes name the same master", agreed, 3 * START_S)
        self.nodes[self.ports.index(master)].pause()
        others = [port for port in self.ports if port != master]
        self.assertIn(
            self.run_example([master, *others], **variables),
            [f"green {host} {port}" for host, port in others],
        )

    def test_plain(self) -> None:
        """A frozen master, which is also the first Sentinel, is left out."""
        self.start()
        self.check_failover()

    def test_password_and_tls(self) -> None:
        """The same in a cluster that requires access tokens and TLS."""
        secret, auth_file = secrets.token_hex(), self.directory / "auth"
        auth_file.write_text(secret)
        hosts = [host for host, _ in self.ports]
        files = write_certificate(self.directory, trustme.CA(), *hosts)
        self.start(KVS_SECRET="s", KVS_AUTH_FILE=str(auth_file), **files)
        rights = frozenset({"read", "write"})
        token = AccessToken("shop", rights, "", int(time.time()) + 3600)
        self.check_failover(
            KVS_TOKEN=encode_token(token, secret.encode()),
            KVS_CA=files["KVS_TLS_CA"],
        )
