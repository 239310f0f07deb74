"""Redis clients of a simulated cluster across sites."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle
from typing import Any

from tests.support.resp.master_case import announced
from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)
from twisted_kvs.simulation.world.sites import Sites

LOCAL_S = 0.035
"""More than a command takes within a simulated site, and less than any link."""
PLAIN = "SET k v", "GET k", "INCR n", "SCAN 0", "DBSIZE", "PUBLISH news x", "DEL k"


class SitesCase(RedisCase):
    """A cluster across sites, with a client at each node."""

    def spread(
        self,
        letters: str,
        round_trip_ms: int = 250,
        *,
        k: int = 3,
        named: bool = True,
        older: bool = False,
        **settings: Any,
    ) -> None:
        """
        Start a node for each letter, at the site of that name.

        All keys are local, unless the settings say otherwise.
        """
        settings.setdefault("local_keys", ("*",))
        sites = Sites(letters, round_trip_ms, named)
        self.simulation = Simulation(
            Settings(**settings), nodes=len(letters), k=k, sites=sites, older=older
        )
        self.cluster, self.names = self.simulation.cluster, self.simulation.names
        self.ports = {}
        for at, node in enumerate(self.nodes()):
            state = PortState(node.settings, node.runtime.clock)
            self.ports[node] = RedisPort(node, state=state, address=announced(at))
        self.cluster.advance(5)
        self.lines = [self.connect(at) for at in range(len(letters))]

    def run_all(
        self,
        commands: Sequence[str],
        seconds: float,
        lines: Sequence[SimulatedRedisClient] = (),
    ) -> tuple[float, list[object]]:
        """Let clients repeat commands; return the longest wait and all replies."""
        now = self.cluster.clock.seconds
        turns = {line: cycle(commands) for line in lines or self.lines}
        sent: dict[SimulatedRedisClient, float] = {}
        waits_s, replies, until = [], [], now() + seconds

        def go_on() -> bool:
            for line, turn in turns.items():
                for reply in line.received():
                    self.assertNotIsInstance(reply, RefusedCommand)
                    replies.append(reply)
                    waits_s.append(now() - sent.pop(line))
                if line not in sent and now() < until:
                    sent[line] = now()
                    line.send(*next(turn).split())
            return not sent

        go_on()
        self.cluster.advance(seconds + 10, until=go_on)
        self.assertEqual(sent, {})
        return max(waits_s), replies

    def holders(self) -> int:
        """Let all clients try to take one lock at once; return how many get it."""
        for line in self.lines:
            line.send("SET", "lock", "mine", "NX")
        self.cluster.advance(3)
        replies = [reply for line in self.lines for reply in line.received()]
        self.assertEqual(replies.count("OK") + replies.count(None), len(self.lines))
        return replies.count("OK")

    def stop_soon(self, at: int) -> None:
        """Stop a node in order, while the next commands run."""
        process = self.cluster.process(self.node(at))
        assert process is not None
        self.simulation.testbed.timeline.stops(process)
        self.cluster.clock.callLater(0.1, self.cluster.stop, process)
