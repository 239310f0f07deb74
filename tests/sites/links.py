"""
The links between sites: a program that delays, throttles, loses and counts IP packets.

Not every kernel has netem.  The arguments are the open tunnel interfaces of the sites.
Each line of input is a ``Link`` as JSON, and is answered with the bytes sent so far.
"""

from __future__ import annotations

import json
import os
import random
import select
import sys
import time
from collections import Counter
from dataclasses import dataclass
from heapq import heappop, heappush

from tests.hosts.line import FRAME_BYTES_MAX, send

SITES = "abc"
QUEUE_S = 0.25
"""A throttled link buffers packets for this long, and drops further ones."""
_SITE_BYTE = 18
"""The third byte of an IPv4 packet's destination, which is the number of its site."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """The properties of each link between two sites."""

    round_trip_ms: int = 0
    mbit: float = 0
    """The rate in each direction, in Mbit/s; 0: no limit."""
    loss: float = 0
    """The share of packets that are lost in each direction; 1: the link is cut."""


class Carrier:
    """Carries packets between the tunnel interfaces of sites."""

    def __init__(self, tunnels: list[int]) -> None:
        self._tunnels = tunnels
        self._link = Link()
        self._rng = random.Random(0)
        self._due: list[tuple[float, int, bytes]] = []
        self._free_at: dict[str, float] = {}
        self._sent: Counter[str] = Counter()

    def run(self) -> None:
        """Carry packets until the input ends."""
        due = self._due
        while True:
            wait_s = max(0, due[0][0] - time.monotonic()) if due else None
            for ready in select.select([0, *self._tunnels], [], [], wait_s)[0]:
                if ready:
                    packet = os.read(ready, FRAME_BYTES_MAX)
                    self._take(self._tunnels.index(ready), packet)
                elif line := sys.stdin.readline():
                    self._link = Link(**json.loads(line))
                    print(json.dumps(self._sent), flush=True)
                else:
                    return
            while due and due[0][0] <= time.monotonic():
                _, target, packet = heappop(due)
                send(self._tunnels[target], packet)

    def _take(self, source: int, packet: bytes) -> None:
        link, target, now = self._link, packet[_SITE_BYTE], time.monotonic()
        if packet[0] >> 4 != 4 or self._rng.random() < link.loss:
            return
        way = SITES[source] + SITES[target]
        leaves_at = max(now, self._free_at.get(way, 0))
        if leaves_at > now + QUEUE_S:
            return
        if link.mbit:
            leaves_at += len(packet) * 8 / link.mbit / 1e6
        self._free_at[way] = leaves_at
        self._sent[way] += len(packet)
        heappush(self._due, (leaves_at + link.round_trip_ms / 2000, target, packet))


if __name__ == "__main__":
    Carrier([int(word) for word in sys.argv[1:]]).run()
