"""``kvs import`` reads what a real Consul and a real etcd export."""

from __future__ import annotations

import subprocess

from tests.process.commands import CommandCase
from tests.process.demo import free_port
from tests.process.harness import free_names, wait_until
from tests.process.redis_contents import content
from tests.process.redis_servers import REPLY_S, RedisServersCase

HOST = "127.0.0.1"
VALUES = {"app/empty": b"", "app/größe": b"\0\xff", "app/json": b'{"a":\n"<1>"}'}


class RealExportTests(CommandCase, RedisServersCase):
    """The commands of ``docs/operations/backup-and-migration.md``, on loopback."""

    def serve(self, *command: str) -> None:
        """Start a server."""
        server = subprocess.Popen(
            command,
            cwd=self.directory,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

    def write(self, *command: str, value: bytes) -> None:
        """Repeat a command until its server is ready."""

        def succeeds() -> bool:
            ran = subprocess.run(command, input=value, capture_output=True, check=False)
            return ran.returncode == 0

        wait_until(" ".join(command), succeeds, REPLY_S)

    def assert_imported(self, export: bytes, values: dict[str, bytes]) -> None:
        """Assert that a new node gets exactly these values from an export."""
        [name] = free_names(1)
        [node] = self.start_nodes([name])
        self.environ = {"KVS_NODE": name}
        self.kvs("import", "-", text=export)
        wanted = {(0, k.encode()): (b"string", v, False) for k, v in values.items()}
        self.assertEqual(content(*node), wanted)

    def test_consul(self) -> None:
        """Values keep their bytes."""
        port = free_port(3)
        self.serve(
            *("consul", "agent", "-dev", f"-bind={HOST}", f"-client={HOST}"),
            *(f"-http-port={port}", f"-server-port={port + 1}"),
            *(f"-serf-lan-port={port + 2}", "-serf-wan-port=-1"),
            *("-dns-port=-1", "-grpc-port=-1"),
            # Otherwise it asks its maker for a newer version.
            "-hcl=disable_update_check=true",
        )
        at = f"-http-addr={HOST}:{port}"
        for key, value in VALUES.items():
            self.write("consul", "kv", "put", at, key, "-", value=value)
        export = subprocess.check_output(["consul", "kv", "export", at])
        self.assert_imported(export, VALUES)

    def test_etcd(self) -> None:
        """Values keep their bytes."""
        port = free_port(2)
        url = f"http://{HOST}:{port}"
        self.serve(
            *("etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"),
            f"--listen-peer-urls=http://{HOST}:{port + 1}",
        )
        etcdctl = "etcdctl", f"--endpoints={url}"
        # It takes no empty value from its standard input.
        values = {key: value for key, value in VALUES.items() if value}
        for key, value in values.items():
            self.write(*etcdctl, "put", key, value=value)
        export = subprocess.check_output([*etcdctl, "get", "--prefix", "", "-wjson"])
        self.assert_imported(export, values)
