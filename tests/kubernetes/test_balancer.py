"""A Redis client with one URL, behind the chart's balancer."""

from __future__ import annotations

import time

from twisted.trial.unittest import FailTest

from .case import KubernetesCase


class BalancerTests(KubernetesCase):
    """Three nodes with TLS and tokens."""

    def test_follows_the_primary(self) -> None:
        """New connections reach it, also when all pods have new addresses."""
        self.install()
        self.start_load("primary")
        self.wait_for_primary(5)
        self.kubectl("rollout", "restart", "statefulset/kvs")
        self.wait_for_pods()
        # DNS may keep the old addresses for so long.
        self.wait_for_primary(30)

    def wait_for_primary(self, seconds: int) -> None:
        """Wait until no client has failed for so long."""

        def is_settled() -> bool:
            log = self.kubectl("logs", f"--since={seconds}s", "load")
            return "failed" not in log and all(name in log for name in self.clients)

        time.sleep(seconds)
        try:
            self.wait_until("new connections reach the primary", is_settled)
        except FailTest:
            self.show_state()
            raise
