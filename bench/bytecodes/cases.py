"""The operations whose bytecodes are counted, and the load that repeats one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import count

from ..load import get, key_batches, key_name, put
from ..processes import Installation, Node, Sandbox
from ..wire import (
    ASK_S,
    RECV_BYTES,
    AnswerReader,
    BrokenAnswer,
    Command,
    RedisLine,
    encode,
)
from .counter import Count
from .lockstep import Cluster

VALUE = "v" * 100
HASHES, FIELDS = 101, 10
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
FILL_KEYS, FILL_S = 250, 0.02
"""The keys of one pipeline of the fill, and the time until the next."""
REST_S = 20.0
"""After the fill.  Nodes compact it, and clean up their files ten seconds later."""


@dataclass(frozen=True, slots=True)
class Case:
    """An operation, and the clients that repeat it."""

    what: str
    requests: Callable[[str, int], Sequence[bytes] | Sequence[Command]]
    """Given a key and the number of an operation, returns its requests for the HTTP
    port, or its commands.  A client waits for the reply to each."""
    is_http: bool = False
    node: int = 0
    """Which node the clients use: 0 is the primary."""
    clients: int = 1
    """They send at the same moment, so their writes share a commit."""
    every_s: float = 0.001
    """The time from one operation of a client to its next."""


def _get(key: str, number: int) -> list[bytes]:
    return [get(key, "")]


def _put(key: str, number: int) -> list[bytes]:
    return [put(key, VALUE)]


def _redis_get(key: str, number: int) -> list[Command]:
    return [("GET", key)]


def _set(key: str, number: int) -> list[Command]:
    return [("SET", key, VALUE)]


def _hget(key: str, number: int) -> list[Command]:
    return [("HGET", f"h{number % HASHES}", f"f{number % FIELDS}")]


def _hset(key: str, number: int) -> list[Command]:
    return [("HSET", f"h{number % HASHES}", f"f{number % FIELDS}", f"{number}{VALUE}")]


def _push_and_pop(key: str, number: int) -> list[Command]:
    return [("LPUSH", "jobs", VALUE), ("BRPOP", "jobs", 1)]


def _eval(key: str, number: int) -> list[Command]:
    return [("EVAL", SCRIPT, 1, key, VALUE)]


CASES = {
    "http-get": Case("HTTP GET", _get, is_http=True),
    "get": Case("GET", _redis_get),
    "get-other": Case("GET at another replica", _redis_get, node=1),
    "hget": Case("HGET", _hget),
    "put": Case("PUT", _put, is_http=True),
    "put-other": Case("PUT at another replica", _put, is_http=True, node=1),
    "put-32": Case("PUT, 32 clients", _put, is_http=True, clients=32, every_s=0.008),
    "put-32-other": Case(
        "PUT at another replica, 32 clients",
        _put,
        is_http=True,
        node=1,
        clients=32,
        every_s=0.008,
    ),
    "set": Case("SET", _set),
    "set-other": Case("SET at another replica", _set, node=1),
    "set-32": Case("SET, 32 clients", _set, clients=32, every_s=0.008),
    "lpush-brpop": Case("LPUSH and BRPOP", _push_and_pop, every_s=0.002),
    "hset": Case("HSET", _hset),
    "eval": Case("EVAL of a SET and a GET", _eval),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Size:
    """How much a case does.  The times are those of the nodes' clock."""

    keys: int = 10_000
    warm_s: float = 0.5
    seconds: float = 2.0
    """Nodes compact every two seconds, so this should be a multiple of that."""


class _HttpClient:
    def __init__(self, cluster: Cluster, node: Node) -> None:
        self._socket = cluster.connect(node.address, ASK_S)

    def send(self, request: bytes | Command) -> None:
        assert isinstance(request, bytes)
        self._socket.sendall(request)

    def await_reply(self) -> None:
        reader, answer = AnswerReader(), None
        while answer is None:
            if not (piece := self._socket.recv(RECV_BYTES)):
                raise BrokenAnswer("the connection ended")
            answer = reader.feed(piece)
        if answer.status // 100 != 2:
            raise BrokenAnswer(f"status {answer.status}: {answer.body!r:.200}")

    def close(self) -> None:
        self._socket.close()


class _RedisClient:
    def __init__(self, cluster: Cluster, node: Node) -> None:
        self._line = RedisLine(node.redis, connect=cluster.connect)

    def send(self, request: bytes | Command) -> None:
        self._line.send(encode([request]))

    def await_reply(self) -> None:
        if self._line.read_reply() is None:
            raise BrokenAnswer("nil in place of a value that was written")

    def close(self) -> None:
        self._line.close()


def count_case(
    sandbox: Sandbox, installation: Installation, case: Case, size: Size
) -> list[list[Count]]:
    """
    Return what each node executes for one operation, the primary first.

    Each case has a new cluster, because a used one keeps traces of earlier loads.  A
    replica forwards a ``SET`` over HTTP, for example, but in a frame if the connection
    has carried a read or a push before.  That takes 6 % fewer bytecodes.
    """
    with ExitStack() as stack:
        cluster = Cluster(sandbox, installation, stack)
        _fill(cluster, size.keys)
        kind, node = (
            _HttpClient if case.is_http else _RedisClient,
            cluster.nodes[case.node],
        )
        clients = [kind(cluster, node) for _ in range(case.clients)]
        for client in clients:
            stack.callback(client.close)
        numbers = count()

        def operation() -> Sequence[bytes] | Sequence[Command]:
            number = next(numbers)
            # A prime factor scatters the keys, and repeats none before the last.
            return case.requests(key_name(number * 7919 % size.keys), number)

        def repeat(seconds: float) -> int:
            began, times = cluster.now, round(seconds / case.every_s)
            for done in range(1, times + 1):
                for requests in zip(*[operation() for _ in clients], strict=True):
                    for client, request in zip(clients, requests, strict=True):
                        client.send(request)
                    for client in clients:
                        client.await_reply()
                cluster.run_until(began + done * case.every_s)
            return times * case.clients

        repeat(size.warm_s)
        cluster.start_counting()
        operations = repeat(size.seconds)
        return [[_each(one, operations) for one in node] for node in cluster.counts()]


def _each(total: Count, operations: int) -> Count:
    bytecodes, calls = total.bytecodes / operations, total.calls / operations
    return total._replace(bytecodes=bytecodes, calls=calls)


def _fill(cluster: Cluster, keys: int) -> None:
    fields = [word for number in range(FIELDS) for word in (f"f{number}", VALUE)]
    pipelines: list[Sequence[Command]] = [
        [("SET", *pair) for pair in some] for some in key_batches(keys, FILL_KEYS)
    ]
    pipelines.append([("HSET", f"h{number}", *fields) for number in range(HASHES)])
    with closing(RedisLine(cluster.nodes[0].redis, connect=cluster.connect)) as line:
        for commands in pipelines:
            line.succeed(encode(commands), len(commands))
            cluster.run_until(cluster.now + FILL_S)
    cluster.run_until(cluster.now + REST_S)
