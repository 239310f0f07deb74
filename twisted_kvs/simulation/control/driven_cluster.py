"""
One of the two clusters of a comparison, with a Redis client at each node.

Rules: R42, sequences and rows; R46, absent members.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple, cast

from twisted_kvs.core.names import parse_name
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.world.cluster import EPOCH_US, SimulatedCluster
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)
from twisted_kvs.simulation.world.values import applied_values

from .plans import PROXY, REPLICAS, Command, ComparisonPlan, Phase

TICK_S = 0.25
"""Commands are sent at multiples of this time."""
PROMPT_S = 0.15
"""No value expires within this time after a tick, by any clock."""
LIMIT_S = 30
_EXPIRY_MS = 245
_LONG = "~" * 1500
"""
A text so long that a string's bytes are freed when it expires, and that a list stores
the element in a row, an internal key of its own.
"""


class Listing(NamedTuple):
    """The replies to ``SCAN`` and ``DBSIZE``."""

    keys: list[str]
    size: int


class DrivenCluster:
    """Applies faults and sends commands to nodes, which it knows by their numbers."""

    def __init__(self, plan: ComparisonPlan, settings: Settings) -> None:
        self.cluster = cluster = SimulatedCluster(plan.seed, settings=settings)
        self._plan, self._phase = plan, Phase(sides=())
        numbers = [*REPLICAS, *[PROXY] * (plan.proxy_site is not None)]
        self._names = {at: parse_name(f"10.0.0.{at + 1}:8080") for at in numbers}
        self._clients: dict[int, SimulatedRedisClient] = {}
        self.written: dict[str, bool] = {}
        """For each key that the last commands have written: whether it is a CRDT."""
        cluster.committing = self._on_commit
        # Give each replica its own site, so that it runs commands without a failover.
        for at, name in self._names.items():
            cluster.locate({name: f"site{plan.site(at)}"}, round_trip_s=0)
            cluster.set_skew(name, round(plan.skews_s[plan.site(at)] * 1e6))

    def _on_commit(self, name: str, commit: Commit) -> None:
        for version in commit.insert:
            if not version.is_seal:
                self.written[version.key] = merges(version.value)

    @property
    def now(self) -> float:
        return self.cluster.clock.seconds()

    @property
    def running(self) -> list[int]:
        return sorted(self._clients)

    def enter(self, phase: Phase) -> None:
        cluster, site, self._phase = self.cluster, self._plan.site, phase
        names = self._names.items()
        cluster.network.heal()
        cluster.network.partition(
            *[[name for at, name in names if site(at) in side] for side in phase.sides]
        )
        for at, name in names:
            runs = site(at) in phase.running
            if at in self._clients and (site(at) in phase.restarts or not runs):
                cluster.kill(name)
                del self._clients[at]
            if runs and at not in self._clients:
                cluster.start([name], view=self._names.values())
                port = cluster.processes[-1].ports.redis
                self._clients[at] = SimulatedRedisClient(cluster, port)

    def settle(self) -> None:
        """Wait until each replica serves, and has the writes of its side on disk."""
        assert self._is_settled() or self.cluster.advance(
            LIMIT_S, until=self._is_settled
        ), f"the replicas of a side still differ after {LIMIT_S} s"

    def _is_settled(self) -> bool:
        for side in self._phase.sides:
            nodes = [self.cluster.nodes[self._names[at]] for at in side]
            vv = nodes[0].replica.applied.vv
            if not all(
                n.replication.standing.serves
                and n.replica.durable.vv == n.replica.applied.vv == vv
                for n in nodes
            ):
                return False
        return True

    def value(self, at: int, key: str) -> bytes | None:
        """Return the stored form of the value that a replica shows."""
        name = self._names[self._plan.site(at)]
        siblings = applied_values(self.cluster.nodes[name])(key)
        shown = visible(siblings, wall_us=self.cluster.nodes[name].runtime.wall_us())
        return shown.value if shown else None

    def evict(self, at: int, key: str) -> bool:
        """Let a replica evict a key; return whether it did."""
        node = self.cluster.nodes[self._names[self._plan.site(at)]]
        evictions = node.eviction.evictions.evict({key: math.inf})
        node.committer.kick()
        return bool(evictions)

    def ask(self, commands: Sequence[Command]) -> dict[Command, object]:
        """Run distinct commands.  Each node gets one transaction, which is cheapest."""
        self.written.clear()
        sent = {at: [c for c in commands if c.at == at] for at in self.running}
        begin, end = encode_command("MULTI"), encode_command("EXEC")
        encoded = {at: [begin, *map(self._encode, sent[at]), end] for at in sent}
        results = dict[Command, object]()
        for at, (*_, replies) in self._exchange(encoded).items():
            assert isinstance(replies, list), f"at {at}: EXEC gives {replies}"
            for command, reply in zip(sent[at], replies, strict=True):
                results[command] = _comparable(command.name, reply)
        while any(
            node.requests.local.early_answers.pending
            for node in self.cluster.nodes.values()
        ):
            # Only the commit of early answers fills ``written``.
            self.cluster.advance(0.005)
        return results

    def listing(self, at: int) -> Listing:
        [size] = self._exchange({at: [encode_command("DBSIZE")]})[at]
        cursor, keys = b"", list[bytes]()
        while cursor != b"0":
            scan = encode_command("SCAN", cursor or 0, "COUNT", 20)
            [reply] = self._exchange({at: [scan]})[at]
            cursor, found = cast("tuple[bytes, list[bytes]]", reply)
            keys += found
        return Listing([key.decode() for key in keys], cast(int, size))

    def _exchange(self, sent: Mapping[int, list[bytes]]) -> dict[int, list[object]]:
        replies = {at: list[object]() for at in sent}

        def is_answered() -> bool:
            for at in sent:
                replies[at] += self._clients[at].received()
                self._clients[at].discard_received()
            return all(len(replies[at]) == len(sent[at]) for at in sent)

        for at, commands in sent.items():
            self._clients[at].write(b"".join(commands))
        assert is_answered() or self.cluster.advance(LIMIT_S, until=is_answered), (
            f"a command has no reply after {LIMIT_S} s"
        )
        return replies

    def _encode(self, command: Command) -> bytes:
        arguments, _, ttl_s = command.arguments.replace("~", _LONG).partition("@")
        if ttl_s:
            skew_s = math.floor(self._plan.skews_s[self._plan.site(command.at)])
            end_s = round(self.now / TICK_S) * TICK_S + skew_s + int(ttl_s)
            arguments += str(EPOCH_US // 1000 + round(end_s * 1000) + _EXPIRY_MS)
        return encode_command(command.name, command.key, *arguments.split())


def _comparable(name: str, reply: object) -> object:
    """Return a reply as text, with one entry for each item, in a defined order."""
    if isinstance(reply, RefusedCommand):
        return f"-{reply}"
    if isinstance(reply, bytes):
        return reply.decode(errors="replace").replace(_LONG, "~")
    if not isinstance(reply, list):
        return reply
    items = [str(_comparable("", one)) for one in reply]
    if name in {"HGETALL", "ZRANGE"}:
        items = [f"{a}={b}" for a, b in zip(items[::2], items[1::2], strict=True)]
    return sorted(items) if name in {"HGETALL", "SMEMBERS"} else items
