"""A machine with groups against a node with one: rates, and the cost at rest."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise

from .load import (
    LAST_PAYLOAD,
    REDIS_GET,
    REDIS_SET,
    Order,
    get,
    key_name,
    put,
    run,
)
from .observing import cpu_s, median, pss_bytes
from .pairs import Pairs, alternate
from .processes import Node, NotInstalled, Sandbox
from .report import Row, row, shown, without
from .wire import get_request, http_request

KEYS = 10_000
CONNECTIONS = 32
TAGGED = "{tag}-k-"
"""In a key, redis-benchmark puts a tag of the group between the braces."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to measure, and how long."""

    groups: tuple[int, ...] = (2, 4)
    turns: int = 5
    seconds: float = 1.0
    """Of a run over HTTP.  redis-benchmark gets twice as long: it ends late."""
    rest_s: float = 6.0
    """How long the machines settle, and how long they are then observed."""


QUICK = Plan(groups=(2,), turns=1, seconds=0.5, rest_s=0.5)


class Machine(Node):
    """A launcher with its children; with one group, a node."""

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids()))

    def fill(self, keys: list[str]) -> str:
        """Write keys of any slots; return a payload that covers them."""
        lines = [json.dumps({"key": key, "value": "x" * 100}) for key in keys]
        body, kind = "\n".join(lines).encode(), "application/x-ndjson"
        with self.client() as client:
            answer = client.succeed(http_request("POST", "/v1/bulk", body, kind))
        return str(json.loads(answer.body)["causal_payload"])


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure reads first: the work that writes leave behind would count for them."""
    machines = {groups: _start(sandbox, groups) for groups in (1, *plan.groups)}
    keys = [key_name(number) for number in range(KEYS)]
    loads = {
        groups: Order([machine], get, plan.seconds, payload=machine.fill(keys))
        for groups, machine in machines.items()
    }
    yield from _at_rest(machines, plan)
    yield from _http("GET", loads, plan)
    try:
        for groups, machine in machines.items():
            machine.fill(_tagged_keys(machine, groups))
        time.sleep(plan.rest_s)
        yield from _redis("GET", loads, plan)
        yield from _redis("SET", loads, plan)
    except NotInstalled as error:
        yield without("groups.redis", "Redis GET and SET with groups", str(error))
    yield from _http("PUT", loads, plan)
    for machine in machines.values():
        # Else the CPU time of its children would count as that of other programs.
        machine.stop()


def _start(sandbox: Sandbox, groups: int) -> Machine:
    name, redis = sandbox.addresses(1 + groups)[0], sandbox.addresses(groups)[0]
    directory = sandbox.directory / str(name.port)
    settings = {"KVS_GROUPS": str(groups)}
    machine = Machine(sandbox, name, directory, redis=redis, settings=settings)
    machine.start()
    with machine.client() as client:
        machine.until("readiness", lambda: client.succeed(get_request("/health/ready")))
    return machine


def _at_rest(machines: Mapping[int, Machine], plan: Plan) -> Iterator[Row]:
    time.sleep(plan.rest_s)
    # The median of three periods: work that the writes have left may fall into one.
    period_s, spent = plan.rest_s / 3, []
    for seconds in (0, period_s, period_s, period_s):
        time.sleep(seconds)
        spent.append({groups: one.cpu_s() for groups, one in machines.items()})
    for groups, machine in machines.items():
        cores = [(b[groups] - a[groups]) / period_s for a, b in pairwise(spent)]
        yield row(
            f"groups.{groups}.idle",
            f"CPU at rest, groups: {groups}",
            median(cores) * 100,
            unit=" % of a core",
            besides=f"by period: {', '.join(shown(one * 100) for one in cores)}",
        )
        each = [pss_bytes(pid) / 2**20 for pid in machine.pids()]
        yield row(
            f"groups.{groups}.memory",
            f"memory at rest, groups: {groups}",
            sum(each),
            unit=" MiB",
            besides=f"by process: {', '.join(map(shown, each))}",
        )


def _http(method: str, loads: Mapping[int, Order], plan: Plan) -> Iterator[Row]:
    request = partial({"GET": get, "PUT": put}[method], payload=LAST_PAYLOAD)
    orders = {}
    for groups, load in loads.items():
        public = replace(load, request=request)
        orders[groups, "direct", CONNECTIONS * groups] = replace(public, groups=groups)
        for count in (CONNECTIONS * groups, CONNECTIONS) if groups > 1 else ():
            orders[groups, "public", count] = replace(public, connections=count)
    return _compare(f"HTTP {method}", orders, plan)


def _redis(name: str, loads: Mapping[int, Order], plan: Plan) -> Iterator[Row]:
    command = {"GET": REDIS_GET, "SET": REDIS_SET}[name].replace("bench-k-", TAGGED)
    orders = {
        (groups, "direct", CONNECTIONS * groups): replace(
            load, request=command, groups=groups, seconds=2 * plan.seconds
        )
        for groups, load in loads.items()
    }
    return _compare(f"Redis {name}", orders, plan)


def _tagged_keys(machine: Machine, groups: int) -> list[str]:
    """Return the keys that redis-benchmark uses; it chooses the tags."""
    run(Order([machine], f"SET {TAGGED} x", 0.01, warm_s=0.01, groups=groups))
    with machine.client() as client:
        answer = client.succeed(get_request("/v1/keys?prefix=%7B"))
    stems = [found["key"] for found in json.loads(answer.body)["keys"]]
    if len(stems) != groups:
        # Its reads would find nothing.
        raise NotInstalled("a redis-benchmark that uses one slot of each node, as 7.0")
    return [f"{stem}{n:012d}" for stem in stems for n in range(KEYS // groups)]


def _compare(
    what: str, orders: Mapping[tuple[int, str, int], Order], plan: Plan
) -> Iterator[Row]:
    """:param orders: by groups, way and connections in all."""
    outcomes = alternate(orders, plan.turns)
    reference = outcomes.pop((1, "direct", CONNECTIONS))
    for (groups, way, connections), measured in outcomes.items():
        name = f"groups.{groups}.{what.lower().replace(' ', '_')}_{way}_{connections}"
        how = "directly" if way == "direct" else "at one port"
        load = f"{what}, {groups} groups, {how}, {connections} connections"
        pairs = Pairs(measured, reference, "one group")
        yield pairs.rate(f"{name}_rate", f"rate of {load}")
