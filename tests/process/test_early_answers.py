"""kill -9 with writes in the log, before a split and before a failover (R55)."""

from __future__ import annotations

import os
import signal

from tests.process.asking import early_count, status
from tests.process.harness import free_names, start_all, wait_until
from tests.process.ledger import Ledger, early_settings
from tests.process.machines import RealMachinesCase, children, redis_port, wait_ready
from tests.process.timing import PATIENCE_S
from twisted_kvs.storage.journal import JOURNAL_FILE


class EarlyAnswerTests(RealMachinesCase):
    """A commit can come before the kill, so each test tries until none has."""

    def test_split(self) -> None:
        """A machine that starts with more groups has the writes of its logs."""
        [machine] = self.machines(1, 2, 1, KVS_REDIS_COMMIT_MS="500")
        first, last = Ledger(machine.name, "b"), Ledger(machine.name, "a", group=1)

        def signal_all(number: int) -> None:
            for pid in *children(machine), machine.pid:
                os.kill(pid, number)

        def freeze_with_records() -> bool:
            signal_all(signal.SIGCONT)
            first.write_early()
            self.assertTrue(last.write())
            signal_all(signal.SIGSTOP)
            logs = machine.data.rglob(JOURNAL_FILE)
            return sum(any(one.read_bytes()[:4]) for one in logs) == 2

        try:
            with first.connected(), last.connected():
                wait_until("both journals have records", freeze_with_records)
        finally:
            signal_all(signal.SIGKILL)
        machine.ended()
        machine.settings["KVS_GROUPS"], last.group = "4", 3
        machine.start()
        wait_ready(machine)
        for ledger in first, last:
            with ledger.connected():
                ledger.check()

    def test_failover(self) -> None:
        """redis-py gets a closed connection; the write returns with the old primary."""
        names = free_names(3)
        start_all(
            self.node(name, K="3", VIEW=",".join(names), **early_settings(name))
            for name in names
        )
        self.assertTrue(any(self.is_closed_by_kill(f"k{n}") for n in range(8)))

    def is_closed_by_kill(self, key: str) -> bool:
        # The quick tests import this module, and do without redis-py.
        import redis

        def agreed() -> str | None:
            first, *others = {status(node.name)["primary"] for node in self.nodes}
            return None if others else first

        wait_ready(*self.nodes)
        primary = self.named(wait_until("one primary", agreed))
        name = next(node.name for node in self.nodes if node is not primary)
        url = f"redis://{name.split(':')[0]}:{redis_port(name)}"
        # A pool would connect again without an error.
        with redis.Redis.from_url(
            url, single_connection_client=True, socket_timeout=PATIENCE_S
        ) as client:
            wait_until(
                "an early answer",
                lambda: client.set("other", "v") and early_count(primary.name),
            )
            client.set(key, "v")
            primary.kill()
            is_closed = False
            try:
                self.assertEqual(client.get(key), b"v")
            except redis.ConnectionError:
                is_closed = True
                self.assertTrue(early_count(name, "losses_total"))
            start_all([primary])
            wait_until("the write is back", lambda: client.get(key))
        return is_closed
