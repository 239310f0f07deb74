"""
Redis and HTTP clients that race at real servers, and the check of their histories.

Each history has new keys.  The clients keep their connections from one history to the
next, as those of a pool do.  No history is left out, however slow an answer was.
"""

from __future__ import annotations

import math
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain, count
from random import Random

from twisted_kvs.simulation.model.linearizability import RaceCall, demand_order
from twisted_kvs.simulation.workloads.redis_races import PIPELINES, POLLS
from twisted_kvs.simulation.world.redis_calls import CallGenerator, RacingClient
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    encode_command,
    read_reply,
)

from .asking import ask, status
from .harness import wait_until
from .redis_servers import REPLY_S, SEED, Address
from .timing import PATIENCE_S

RACES = 300
HTTP_WAIT_S = 0.4
"""HTTP has one second for an answer, so 503 and 504 are right after this wait."""
ARRIVAL_S = 0.03
"""Limit for the pause before the last byte of a request."""
REMOVED = "removed from the view"


@dataclass(slots=True, eq=False)
class Server:
    """A node or a Redis, and what the test has done to it."""

    redis: Address
    http: str | None = None
    starts: int = 0
    is_leaving: bool = False
    """From just before its stop or removal until it is ready again."""
    is_removed: bool = False

    @contextmanager
    def restarting(self) -> Iterator[None]:
        """Let it close and refuse connections meanwhile."""
        self.is_leaving = True
        yield
        self.starts += 1
        self.is_leaving = False

    def has_left(self, starts: int) -> bool:
        """Return whether it stops, or has stopped since it had this many starts."""
        return self.is_leaving or self.starts != starts


def whole_cluster(ports: Sequence[Address], names: Sequence[str]) -> list[Server]:
    """Return new nodes, when all reach each other and use their newest protocol."""

    def is_whole(name: str) -> bool:
        told = status(name)
        protocol = told.get("protocol")
        return (
            protocol is not None
            and all(peer["heard_s_ago"] is not None for peer in told["peers"].values())
            and told["alive"] == sorted(names)
            and protocol["version"] == protocol["speaks"]
            and ask(name, "GET", "/health/ready").status == 200
        )

    wait_until("the cluster is whole", lambda: all(map(is_whole, names)), PATIENCE_S)
    return list(map(Server, ports, names))


def _is_error(call: RaceCall) -> bool:
    return isinstance(call.reply, RefusedCommand) and call.sent < math.inf


class _RedisClient:
    """One connection, which is made again after its server has closed it."""

    def __init__(self, server: Server, errors: list[str], *, readonly: bool) -> None:
        self._server, self._errors, self._readonly = server, errors, readonly
        self._line: socket.socket | None = None
        self._starts = 0
        self._data = b""

    def run(self, racer: RacingClient) -> None:
        """Send the calls of a client, until they end or the connection does."""
        try:
            line = self._line or self._connect()
            while racer.pipelines:
                line.sendall(racer.send())
                while racer.awaited:
                    self._take(racer, self._reply(line))
        except ConnectionError as error:
            self.close()
            if not self._server.has_left(self._starts):
                self._errors.append(f"{self._server.redis}: {error!r}")

    def close(self) -> None:
        if self._line is not None:
            self._line.close()
        self._line, self._data = None, b""

    def _connect(self) -> socket.socket:
        self._starts = self._server.starts
        line = self._line = socket.create_connection(self._server.redis, REPLY_S)
        if self._readonly:
            line.sendall(encode_command("READONLY"))
            # A Redis that is no cluster refuses it, and shows the latest state.
            self._reply(line)
        return line

    def _reply(self, line: socket.socket) -> object:
        while True:
            try:
                reply, end = read_reply(self._data)
            except ValueError:
                if not (more := line.recv(65536)):
                    raise ConnectionResetError("closed by the server") from None
                self._data += more
            else:
                self._data = self._data[end:]
                return reply

    def _take(self, racer: RacingClient, reply: object) -> None:
        call = racer.receive(reply)
        if call is None or not _is_error(call):
            return
        if self._server.is_removed and REMOVED in str(reply):
            call.sent = math.inf
        else:
            self._errors.append(f"{self._server.redis}: {call}")


class _HttpClient:
    """Makes conditional writes, whose last byte comes late."""

    def __init__(self, server: Server, errors: list[str], pause_s: float) -> None:
        self._server, self._errors, self._pause_s = server, errors, pause_s

    def run(self, racer: RacingClient) -> None:
        """Send the calls of a client, until they end or one of them fails."""
        while racer.pipelines:
            starts = self._server.starts
            racer.send()
            (call,) = racer.sent
            try:
                code, waited_s, text = self._ask(call)
            except ConnectionError as error:
                code, waited_s, text = 0, 0.0, repr(error)
            if code in {200, 201, 404, 412}:
                replies = ("OK", None) if call.commands[0][0] == "SET" else (1, 0)
                racer.receive(replies[code > 201])
                continue
            if code in {410, 503}:
                call.sent = math.inf
            is_late = code in {503, 504} and waited_s >= HTTP_WAIT_S
            has_left = code in {0, 410, 503} and self._server.has_left(starts)
            if not (is_late or has_left):
                self._errors.append(f"{self._server.http}: {call}: {code} {text}")
            return

    def _ask(self, call: RaceCall) -> tuple[int, float, str]:
        """Return the status, how long the node took, and its message."""
        name, key, *rest = call.commands[0]
        body = f"val={rest[0]}".encode() if rest else b""
        headers = {
            "If-None-Match" if "NX" in rest else "If-Match": "*",
            "Content-Type": "application/x-www-form-urlencoded",
            "Content-Length": str(len(body)),
        }

        def pieces() -> Iterator[bytes]:
            yield body[:-1]
            time.sleep(self._pause_s if body else 0)
            yield body[-1:]

        assert self._server.http is not None
        method, path = "PUT" if name == "SET" else "DELETE", f"/kv-store/{key}"
        answer = ask(self._server.http, method, path, body=pieces(), headers=headers)
        return answer.status, answer.seconds, str(answer.fields.get("msg"))


@dataclass(slots=True)
class _History:
    seed: int
    scripts: CallGenerator
    racers: list[RacingClient]


class Races:
    """Runs one history after the other, and checks them afterwards."""

    def __init__(self, servers: Sequence[Server], stream: int = 0) -> None:
        """
        :param servers: may change between and during histories.
        :param stream: tells apart the keys of races that run at the same time.
        """
        self.servers = servers
        self.histories: list[_History] = []
        self._first_seed = SEED + 1_000_000 * stream
        self.errors: list[str] = []
        self._clients: dict[tuple[Server, str], _RedisClient] = {}
        self._tick = count().__next__
        self._pool = ThreadPoolExecutor(16)

    def race(self) -> None:
        """Run a history: clients race at all servers, and then read what is left."""
        seed = self._first_seed + len(self.histories)
        rng, servers = Random(seed), self._members()
        keys = [f"r{seed}-{n}" for n in range(rng.choice((1, 2, 2)))]
        sets = seed % 6 == 5
        scripts = CallGenerator(
            rng, keys, count(1).__next__, counts=seed % 3 == 1, scripts=True, sets=sets
        )
        racing = [self._redis(one, "race", scripts.draw(PIPELINES)) for one in servers]
        pipelines = scripts.draw(PIPELINES, watches=False)
        racing.append(self._redis(rng.choice(servers), "readonly", pipelines))
        racing.append(self._redis(rng.choice(servers), "poll", scripts.polling(POLLS)))
        for one in rng.sample(servers, 2):
            if one.http is not None and not sets:
                client = _HttpClient(one, self.errors, rng.uniform(0, ARRIVAL_S))
                racing.append(
                    (client.run, RacingClient(scripts.conditions(2), self._tick))
                )
        history = _History(seed, scripts, [])
        self._together(history, racing)
        self._read(history, servers)
        self.histories.append(history)

    def unordered(self) -> list[str]:
        """Read all keys once more; return a report of each history without an order."""
        members, faults = self._members(), []
        for history in self.histories:
            self._read(history, [members[history.seed % len(members)]])
            clients = [racer.calls for racer in history.racers]
            if any(map(_is_error, chain.from_iterable(clients))):
                continue  # That is in ``errors``, and fails the test by itself.
            try:
                demand_order(clients)
            except AssertionError as error:
                faults.append(f"history {history.seed}: {error}")
        return faults

    def close(self) -> None:
        """Close all connections."""
        self._pool.shutdown()
        for client in self._clients.values():
            client.close()

    def _members(self) -> list[Server]:
        return [server for server in self.servers if not server.is_removed]

    def _redis(
        self, server: Server, role: str, pipelines: Sequence[Sequence[RaceCall]]
    ) -> tuple[Callable[[RacingClient], None], RacingClient]:
        readonly = role == "readonly"
        new = _RedisClient(server, self.errors, readonly=readonly)
        client = self._clients.setdefault((server, role), new)
        return client.run, RacingClient(pipelines, self._tick, readonly=readonly)

    def _read(self, history: _History, servers: Sequence[Server]) -> None:
        closing = history.scripts.closing
        self._together(history, [self._redis(s, "race", closing()) for s in servers])

    def _together(
        self,
        history: _History,
        clients: Sequence[tuple[Callable[[RacingClient], None], RacingClient]],
    ) -> None:
        history.racers += [racer for _, racer in clients]
        for running in [self._pool.submit(work, racer) for work, racer in clients]:
            running.result()


def demand_one_redis(*races: Races) -> None:
    """Check that all histories are linearizable, and that no client got an error."""
    unordered = [report for one in races for report in one.unordered()]
    errors = [error for one in races for error in one.errors]
    total = sum(len(one.histories) for one in races)
    # One example of each error; they end with what the server has said.
    kinds = [*{error.rpartition(": ")[2][-40:]: error for error in errors}.values()]
    head = f"{len(unordered)} of {total} histories have no order; {len(errors)} errors"
    assert not (unordered or errors), "\n\n".join([head, *unordered[:2], *kinds[:10]])
