"""
Loads servers with ``wrk`` or ``redis-benchmark``, and counts their CPU time meanwhile.

Each connection sends its next request when it has the answer to the last one.

Invariant: a load in which a request has failed has no outcome.
"""

from __future__ import annotations

import csv
import json
import math
import random
import select
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage

from twisted_kvs.slots import SlotRange

from .observing import cpu_s
from .processes import Node, RunFailed
from .wire import batch_request, get_request, key_path, put_request

STUCK_S = 30
"""How much longer than planned a load may take."""
PREPARED_MAX = 50_000
"""Keys in the requests of one load."""
LAST_PAYLOAD = "LAST_PAYLOAD"
"""In a body, ``wrk.lua`` replaces this with the causal payload of an answer."""
KEY = "bench-k-__rand_int__"
"""In a command, redis-benchmark makes a random ``key_name`` of this."""
REDIS_GET = f"GET {KEY}"
REDIS_SET = f"SET {KEY} {'__rand_int__':x<100}"


def key_name(number: int) -> str:
    """Name a key: 20 characters."""
    return KEY.replace("__rand_int__", f"{number:012d}")


def value_text(rng: random.Random, length: int) -> str:
    """Draw a value of so many bytes that need no escape."""
    return rng.randbytes((length + 1) // 2).hex()[:length]


def get(key: str, value: str, payload: str = "") -> bytes:
    """Return a GET, for ``Order.request``."""
    return get_request(key_path(key), payload)


def put(key: str, value: str, payload: str = "") -> bytes:
    """Return a PUT, for ``Order.request``."""
    return put_request(key_path(key), value, payload)


@dataclass(frozen=True, slots=True)
class Order:
    """What to load, and how."""

    servers: Sequence[Node]
    """The first one gets the requests; the CPU time of all counts."""
    request: Callable[[str, str], bytes] | str
    """Makes an HTTP request of a key and a value; or a command for the Redis port.
    An Idempotency-Key in the request is replaced with a new one each time."""
    seconds: float
    warm_s: float = 0.3
    """Loaded for so long before anything counts."""
    keys: int = 10_000
    connections: int = 32
    together: int = 1
    """Commands in a pipeline, or writes in a batch; each counts as a request."""
    tls: bool = False
    payload: str = ""
    """Replaces ``LAST_PAYLOAD`` until there are answers."""
    groups: int = 1
    """Above 1, each group gets the requests for its keys at its own port, over
    ``connections`` of its own."""

    def cpu_s(self) -> float:
        """Return the CPU time of the servers so far."""
        return sum(server.cpu_s() for server in self.servers)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """What the servers did in the time that counts."""

    per_s: float
    cpu_us: float
    """Of the servers, for one request."""
    p50_ms: float
    p99_ms: float
    generator_cores: float
    """Near 1, the load generator has limited the rate."""


def run(order: Order) -> Outcome:
    """
    Load for the time of the order.

    :raises RunFailed: if a request fails.
    """
    if isinstance(order.request, str):
        return _run_commands(order, order.request)
    stop = start(order)
    time.sleep(order.seconds)
    return stop()


def run_at_once(*orders: Order) -> list[Outcome]:
    """Run loads of one kind at the same time; each must have servers of its own."""
    with ThreadPoolExecutor(len(orders)) as pool:
        if not isinstance(orders[0].request, str):
            return list(pool.map(run, orders))
        # The same number of commands takes each server about the same time.  All take
        # part in finding that number, or one alone would have its writes to compact.
        trials = pool.map(run, [replace(one, seconds=one.warm_s) for one in orders])
        commands = math.ceil(min(one.per_s for one in trials) * orders[0].seconds)

        def send(order: Order) -> Outcome:
            return _redis_benchmark(order, str(order.request), commands)

        return list(pool.map(send, orders))


def key_batches(keys: int, size: int) -> Iterator[list[tuple[str, str]]]:
    """Yield the keys that a store begins with, and their values, in batches."""
    rng = random.Random(0)
    for first in range(0, keys, size):
        names = map(key_name, range(first, min(first + size, keys)))
        yield [(name, value_text(rng, 100)) for name in names]


def fill(node: Node, keys: int = 10_000) -> None:
    """Write so many keys to a node."""
    with node.client() as client:
        for batch in key_batches(keys, 500):
            client.succeed(batch_request(batch))


def _prepare(order: Order, share: SlotRange) -> list[bytes]:
    """Return HTTP requests for keys in random order, with values of 100 bytes."""
    assert not isinstance(order.request, str)
    rng = random.Random()
    numbers = rng.sample(range(order.keys), min(order.keys, PREPARED_MAX))
    keys = filter(share.has, map(key_name, numbers))
    values = [(key, value_text(rng, 100)) for key in keys]
    if order.together > 1:
        starts = range(0, len(values), order.together)
        return [batch_request(values[at : at + order.together]) for at in starts]
    return [order.request(key, value) for key, value in values]


def start(order: Order) -> Callable[[], Outcome]:
    """
    Start an HTTP load, and wait for the end of its warm-up.

    :returns: a function that stops it, to be called after the time of the order.
    """
    server, shares = order.servers[0], SlotRange.all_of(order.groups)
    stem = f"requests-{server.address.port}"
    files = [server.sandbox.directory / f"{stem}-{one.number}" for one in shares]
    for share, file in zip(shares, files, strict=True):
        file.write_bytes(b"\0".join(_prepare(order, share)))
    host, port = server.address
    connections = order.connections * order.groups
    arguments = [
        f"--threads={order.groups}",
        f"--connections={connections}",
        f"--duration={math.ceil(order.warm_s + order.seconds) + STUCK_S}",
        f"--timeout={STUCK_S}",
        f"--script={Path(__file__).with_name('wrk.lua')}",
        f"{'https' if order.tls else 'http'}://{host}:{port + shares[0].port_offset}",
        *("--", str(order.warm_s), order.payload, *map(str, files)),
    ]
    wrk = server.sandbox.spawn(arguments, program="wrk", piped=True)
    warm = sum(_await_warm_up(wrk) for _ in shares)
    began, spent, own = time.perf_counter(), order.cpu_s(), cpu_s(wrk.pid)

    def stop() -> Outcome:
        cores = (cpu_s(wrk.pid) - own) / (time.perf_counter() - began)
        wrk.send_signal(signal.SIGINT)
        # It goes on for up to 0.1 s, and then prints its report.
        assert wrk.stdout is not None
        select.select([wrk.stdout], [], [], STUCK_S)
        seconds, server_s = time.perf_counter() - began, order.cpu_s() - spent
        found = json.loads(server.sandbox.output(wrk, STUCK_S).splitlines()[-1])
        # Not answered in the warm-up: one for each connection, and one that wrk only
        # inspects.
        answers = found["requests"] - (warm - connections - 1)
        counted = answers * order.together
        if found["refused"] or found["broken"] or counted <= 0:
            raise RunFailed(
                f"{server.address.name}: of {found['requests']} answers, "
                f"{found['refused']} had a status of 400 or more; "
                f"{found['broken']} requests had no answer"
            )
        return Outcome(
            per_s=counted / seconds,
            cpu_us=server_s / counted * 1e6,
            p50_ms=found["p50_us"] / 1000,
            p99_ms=found["p99_us"] / 1000,
            generator_cores=cores,
        )

    return stop


def _await_warm_up(wrk: subprocess.Popen[bytes]) -> int:
    """Return how many requests one more thread has sent in the warm-up."""
    assert wrk.stdout is not None
    for line in wrk.stdout:
        if line.startswith(b"warm "):
            return int(line.split()[1])
    raise RunFailed("wrk has ended in its warm-up: the server does not answer")


def _run_commands(order: Order, command: str) -> Outcome:
    """Each run tells the rate for the next: redis-benchmark has no limit of time."""
    in_flight = order.connections * order.groups * order.together
    outcome = _redis_benchmark(order, command, 4 * in_flight)
    for seconds in (order.warm_s, order.seconds):
        # With --cluster it notices its end only every 0.25 s, so short runs seem slow.
        per_s = in_flight / outcome.p50_ms * 1000 if order.groups > 1 else outcome.per_s
        rounds = math.ceil(per_s * seconds / in_flight)
        outcome = _redis_benchmark(order, command, rounds * in_flight)
    return outcome


def _redis_benchmark(order: Order, command: str, requests: int) -> Outcome:
    server = order.servers[0]
    assert server.redis is not None
    options = (
        f"-h {server.redis.host} -p {server.redis.port} "
        f"{'--cluster' if order.groups > 1 else ''} "
        f"-c {order.connections * order.groups} -P {order.together} "
        f"-r {order.keys // order.groups} -n {requests} --csv {command}"
    )
    began, spent, own = time.perf_counter(), order.cpu_s(), _children_cpu_s()
    process = server.sandbox.spawn(
        options.split(), program="redis-benchmark", piped=True
    )
    # It exits with 1 at the first reply that is an error.
    output = server.sandbox.output(process, order.seconds + STUCK_S)
    server_s, took_s = order.cpu_s() - spent, time.perf_counter() - began
    [found] = csv.DictReader(output.decode().splitlines()[-2:])
    return Outcome(
        # It counts whole milliseconds, so the rate of a very short run is infinite.
        per_s=min(float(found["rps"]), requests * 1000),
        cpu_us=server_s / requests * 1e6,
        p50_ms=float(found["p50_latency_ms"]),
        p99_ms=float(found["p99_latency_ms"]),
        generator_cores=(_children_cpu_s() - own) / took_s,
    )


def _children_cpu_s() -> float:
    used = getrusage(RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
