"""A rolling update in which nodes return at new addresses, behind a slow DNS (R15)."""

from __future__ import annotations

import json
from itertools import count, permutations
from pathlib import Path
from threading import Timer

from .asking import ask
from .harness import NodeProcess, free_names, patiently, wait_until
from .released import ReleasedCase

PROGRAM = str(Path(__file__).with_name("programs") / "slow_dns.py")
DNS_S = 12.0
"""For how long after a start DNS gives the old address; longer than two restarts."""


class NewAddressTests(ReleasedCase):
    """Three nodes, which know each other by host names."""

    def setUp(self) -> None:
        super().setUp()
        self.addresses, self.keys = free_names(9), count()
        if len({address.split(":")[0] for address in self.addresses}) == 1:
            self.skipTest("needs several loopback addresses")
        port = self.addresses[0].split(":")[1]
        names = [f"kvs-{number}.test:{port}" for number in range(3)]
        (self.directory / "dns").mkdir()
        for name in names:
            node = self.node(
                name,
                command=(PROGRAM, "--nodaemon", "--pidfile="),
                VIEW=",".join(names),
                KVS_LOG_FORMAT="json",
                KVS_SECRET="a secret, or each start would warn",
            )
            self.move(node)
            self.publish(node)

    def move(self, node: NodeProcess) -> None:
        node.at = node.settings["KVS_LISTEN"] = self.addresses.pop()

    def publish(self, node: NodeProcess) -> None:
        entry = self.directory / "dns" / node.name.split(":")[0]
        entry.with_suffix(".new").write_text(node.at.split(":")[0], "utf-8")
        entry.with_suffix(".new").replace(entry)

    def wait_ready(self, node: NodeProcess) -> None:
        wait_until(
            f"{node.name} is ready",
            lambda: ask(node.at, "GET", "/health/ready").status == 200,
        )

    def update(self) -> None:
        """Restart each node when the last is ready, and use the others meanwhile."""
        for node in reversed(self.nodes):
            node.stop()
            others = [other for other in self.nodes if other is not node]
            for writer, reader in permutations(others):
                self.read_own_write(writer, reader)
            self.move(node)
            self.start_current(node)
            expiry = Timer(DNS_S, self.publish, [node])
            expiry.start()
            self.addCleanup(expiry.cancel)
            self.wait_ready(node)

    def read_own_write(self, writer: NodeProcess, reader: NodeProcess) -> None:
        path = f"/kv-store/key{next(self.keys)}"
        form = {"Content-Type": "application/json"}
        written = patiently(
            lambda: ask(writer.at, "PUT", path, body=b'{"val": "v"}', headers=form)
        )
        read = ask(
            reader.at, "GET", path, headers={"KVS-Causal-Payload": written.payload}
        )
        self.assertEqual((read.status, read.stale), (200, False))

    def test_two_updates(self) -> None:
        """No read misses its write.  The second update logs no warning."""
        self.start_released(*self.nodes)
        for node in self.nodes:
            self.wait_ready(node)
        self.update()
        before = [len(node.log_text) for node in self.nodes]
        self.update()
        for node, length in zip(self.nodes, before, strict=True):
            events = map(json.loads, node.log_text[length:].splitlines())
            self.assertEqual([one for one in events if one["level"] != "info"], [])
