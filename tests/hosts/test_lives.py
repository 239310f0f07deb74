"""Processes that are killed all at once, or paused."""

from __future__ import annotations

import time

from tests.process.asking import Answer
from tests.process.harness import start_all, wait_until

from .host_case import HostCase
from .network import Host


class LifeTests(HostCase):
    """No acknowledged write is lost, and no old value counts as fresh."""

    def test_all_are_killed_at_once(self) -> None:
        """Every acknowledged write is there when all nodes run again."""
        expected = {}
        payload = ""
        for n in range(40):
            key = f"key{n % 10}"
            access = self.network.over(self.hosts[n % 4])
            payload = self.write(access, key, f"{n}", payload).payload
            expected[key] = f"{n}"
        for host in self.hosts:
            self.process(host).kill()
        start_all(self.nodes)
        self.assertEqual(self.wait_agreed(expected), expected)
        self.wait_settled()
        for host in self.hosts:
            for key, value in expected.items():
                self.assert_shows(host.within, key, value, payload)
        self.assert_data_agree()

    def test_a_paused_replica_wakes_up_to_the_present(self) -> None:
        """After a SIGSTOP longer than `dead_after_s`, no old value counts as fresh."""
        paused, *others = self.hosts
        ways = [self.network.over(host) for host in others]
        last = self.write(ways[0], "key", "before")
        self.process(paused).pause()
        began = time.monotonic()
        count = 0
        while (
            time.monotonic() - began < 4
            or others[2].within.replicas() != (self.names[1:])
        ):
            way = ways[count % 3]
            last = self.write(way, "key", f"{count}", last.payload)
            self.assert_shows(way, "key", f"{count}", last.payload)
            count += 1
        self.process(paused).resume()
        self.assert_fresh_or_marked(paused, "key", f"{count - 1}", last)
        self.assertEqual(self.wait_agreed(["key"]), {"key": f"{count - 1}"})
        self.wait_settled()
        self.assert_data_agree()

    def assert_fresh_or_marked(
        self, host: Host, key: str, value: str, written: Answer
    ) -> None:
        """A node that was away shows a write to its writer, or says that it cannot."""

        def look() -> bool:
            answer = host.within.get(key, written.payload)
            self.assert_in_time(answer)
            if answer.stale:
                return False
            self.assertEqual(answer.fields.get("value"), value)
            return True

        wait_until(f"{host.name} is sure again", look)
