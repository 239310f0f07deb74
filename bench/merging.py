"""
CPU time of a node for commands on values that merge: against a SET, and by their size.

Short runs alternate; a ratio is that of two runs of the same turn, and the median of
the ratios counts.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from .load import Order, key_name
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row
from .wire import Client, RedisReader, redis_request

TARGET = 1.5
KEYS, FIELDS = 1000, 10
SET = "SET plain:{key} {value}"
AGAINST_SET = {
    "incr": ("INCR of one key", "INCR hits"),
    "hset": (f"HSET of hashes with {FIELDS} fields", "HSET {key} f{digit} {value}"),
}
BY_SIZE = (
    "HGET hash:SIZE {key}",
    "HSET hash:SIZE {key} {value}",
    "ZINCRBY zset:SIZE 1 {key}",
    "ZRANK zset:SIZE {key}",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure, and how many members the values have."""

    turns: int = 7
    seconds: float = 1.0
    sizes: tuple[int, ...] = (10, 100, 1000, 10_000)


QUICK = Plan(turns=2, seconds=0.3, sizes=(10, 1000))


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one durable node."""
    listens = sandbox.address()
    node = Node(
        sandbox,
        sandbox.address(),
        sandbox.directory / "node",
        settings={"KVS_REDIS_LISTEN": listens.name},
    ).start()
    node.ready()
    order = Order(
        address=listens,
        pids=[node.pid],
        kind="Redis command",
        keys=KEYS,
        value_bytes=20,
        seconds=plan.seconds,
    )
    with Client(listens, RedisReader) as client:
        _fill(client, plan.sizes)
    yield from _against_set(sandbox, order, plan.turns)
    for size in plan.sizes:
        for form in BY_SIZE:
            name, command = form.split()[0], form.replace("SIZE", str(size))
            alone = replace(order, command=command, keys=size, connections=1)
            yield row(
                f"merging.{name.lower()}_{size}",
                f"CPU of {name}, {size} members, one connection",
                _cpu_us(sandbox, alone) / 1000,
                unit=" ms",
            )
    node.stop()


def _fill(client: Client, sizes: tuple[int, ...]) -> None:
    fields = [word for at in range(FIELDS) for word in (f"f{at}", "x" * 20)]
    commands = [["HSET", key_name(number), *fields] for number in range(KEYS)]
    for size in sizes:
        names = list(map(key_name, range(size)))
        pairs = [word for name in names for word in (name, "x" * 20)]
        scored = [word for at, name in enumerate(names) for word in (str(at), name)]
        commands += [
            ["HSET", f"hash:{size}", *pairs],
            ["ZADD", f"zset:{size}", *scored],
        ]
    for command in commands:
        if (answer := client.ask(redis_request(*command))).status != 200:
            raise RunFailed(f"{command[0]}: {answer}")


def _against_set(sandbox: Sandbox, order: Order, turns: int) -> Iterator[Row]:
    commands = [SET, *[command for _, command in AGAINST_SET.values()]]
    runs = [
        [_cpu_us(sandbox, replace(order, command=one, seed=turn)) for one in commands]
        for turn in range(turns)
    ]
    plain, *others = zip(*runs, strict=True)
    for (name, (what, _)), spent in zip(AGAINST_SET.items(), others, strict=True):
        ratios = [one / base for one, base in zip(spent, plain, strict=True)]
        yield row(
            f"merging.{name}",
            f"CPU of {what}, {order.connections} connections",
            median(ratios),
            unit=" x SET",
            at_most=TARGET,
            besides=(
                f"{median(list(spent)):.0f} us against {median(list(plain)):.0f} us; "
                f"{min(ratios):.2f} to {max(ratios):.2f} in {turns} pairs"
            ),
            samples={"ratios": ratios},
        )


def _cpu_us(sandbox: Sandbox, order: Order) -> float:
    outcome = sandbox.load(order)()
    if set(outcome.statuses) != {"200"}:
        raise RunFailed(f"{order.command}: statuses {outcome.statuses}, want 200 only")
    return outcome.cpu_us
