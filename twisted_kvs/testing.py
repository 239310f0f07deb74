"""
Real nodes for the tests of an application: one node, a cluster, or a chain of shops.

Each is a context manager; ``pytest_plugin.py`` makes fixtures of them.  The nodes are
those of ``kvs demo``, in other processes, so this module imports no reactor.

An order alone would make tests fail at random::

    cluster.heal()       the demo has told the nodes
    c.client.get("k")    the other side's write arrives only with the next gossip

A pause would be too short on a busy machine, and too long elsewhere.  So each call
polls the nodes in two stages.  First they must have noticed which nodes they reach.
Then the writes that are in transit at that moment must arrive.  Later writes are not
awaited, so an application may go on writing meanwhile.

Tests: ``tests/limits/test_testing.py``.  The guide is ``docs/guide/testing.md``.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from collections.abc import Iterator, Mapping
from itertools import chain
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self

from .cli.demo.remote import Layout, Place, RemoteDemo
from .client import Client, KVSError
from .core.causality import join
from .core.errors import BadConfiguration
from .core.keys.link_rules import QUEUES, LinkRules, Rule
from .core.status import Status, parse_status

__all__ = ["Cluster", "Node", "Nodes", "NodesFailed", "Shops", "SingleNode"]

WAIT_S = 60.0
"""Limit for each wait; generous, for a busy machine.  A node that ends is noticed at
once."""
POLL_S = 0.02
POLL_SHARE = 0.05
"""A wait pauses for at least this share of its time so far, to spare a busy machine."""
ASK_S = 5.0
NODES_MAX = 16
"""A cluster has no more members, and each node takes a second of CPU time to start."""
LOG_LINES_MAX = 200
REASON_LINES = 5
"""The end of the log of a node that has ended says why."""
OFFICE = "office"
COMMIT_MS = "KVS_REDIS_COMMIT_MS"
DEMO_RULES = "--pull price: --push sale: --send orders --receive jobs"


class NodesFailed(Exception):
    """A node has ended by itself, or the nodes have not got ready within a minute."""


class Node:
    """One node of a test.  Its addresses stay the same when it is started again."""

    name: str
    """``node0``, ``node1`` and so on, or ``office``, or the name of a shop."""
    host: str
    redis_port: int
    redis_url: str
    """Such as ``redis://127.0.0.1:40123``; a database may be appended, as ``/1``."""
    http_address: str
    """Such as ``127.0.0.1:40122``."""
    client: Client
    """A client that asks only this node.  Its ``run`` takes commands of Redis."""

    def _locate(self, name: str, place: Place) -> Self:
        self.name, self.host, self.redis_port = name, place.host, place.redis_port
        self.redis_url = f"redis://{place.host}:{place.redis_port}"
        self.http_address = f"{place.host}:{place.port}"
        self.client = self._connect()
        self._log_path = Path(place.log)
        return self

    def __repr__(self) -> str:
        return f"<{vars(self).get('name', 'node')} {vars(self).get('redis_url')}>"

    def _connect(self, **options: Any) -> Client:
        # Ignore KVS_TOKEN and KVS_CA: they may belong to another cluster.
        return Client(self.http_address, token="", ca="", **options)

    def _ask(self, path: str) -> dict[str, Any]:
        with self._connect(timeout_s=ASK_S) as client:
            return client.ask("GET", path)

    def _await_commits(self) -> None:
        """Wait until the writes that this node has answered early are on its disk."""
        with socket.create_connection((self.host, self.redis_port), WAIT_S) as line:
            line.sendall(b"WAITAOF 1 0 0\r\n")
            line.recv(1)

    def _read_log(self, lines_max: int) -> str:
        try:
            lines = self._log_path.read_text("utf-8", "replace").splitlines()
        except OSError as error:
            return f"no log: {error}"
        return "\n".join(lines[-lines_max:])


class Nodes:
    """
    The base of the three context managers, whose nodes run while they are entered.

    If an exception leaves the ``with`` block, the logs go to standard error.
    """

    def __init__(self, layout: Layout, names: list[str]) -> None:
        self._layout, self._names = layout, names
        self._demo: RemoteDemo | None = None
        self._nodes: list[Node] = []
        self._killed: set[Node] = set()
        self._cut_side: set[Node] = set()

    def __enter__(self) -> Self:
        if self._demo is not None:
            raise RuntimeError("these nodes are running already")
        try:
            self._demo = RemoteDemo(self._layout)
        except BadConfiguration as error:
            raise ValueError(str(error)) from None
        try:
            places = zip(self._names, self._demo.places, strict=True)
            self._nodes = [self._make_node()._locate(*one) for one in places]
            self._killed, self._cut_side = set(), set()
            self._settle()
        except BaseException as error:
            self.__exit__(type(error), error, error.__traceback__)
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if error is not None and not isinstance(error, KeyboardInterrupt):
            # No note on the exception: trial would not show it.
            sys.stderr.write(f"\n{self.logs()}\n")
        for node in self._nodes:
            node.client.close()
        demo, self._demo, self._nodes = self._demo, None, []
        if demo is not None:
            demo.close()

    def logs(self) -> str:
        """Return the last 200 lines of each node's log."""
        return "\n".join(
            f"--- log of {node.name}, {node.http_address} ---\n"
            + node._read_log(LOG_LINES_MAX)
            for node in self._nodes
        )

    def _make_node(self) -> Node:
        return Node()

    def _entered(self) -> RemoteDemo:
        if self._demo is None:
            raise RuntimeError("these nodes run only inside their with statement")
        return self._demo

    def _tell_demo(self, text: str) -> list[Node]:
        """Carry out an order of the demo; return the nodes that run."""
        try:
            return [self._nodes[number] for number in self._entered().order(text)]
        except (BadConfiguration, OSError) as error:
            raise NodesFailed(f"the process that runs the nodes: {error}") from None

    def _sides(self) -> Iterator[list[Node]]:
        """Yield the running nodes of each side of the partition."""
        running = [node for node in self._nodes if node not in self._killed]
        for is_cut_off in False, True:
            if side := [n for n in running if (n in self._cut_side) == is_cut_off]:
                yield side

    def _settle(self) -> None:
        """Wait until the nodes have noticed all faults, and have caught up."""
        began = time.monotonic()
        awaited: set[str] | None = None
        while True:
            self._check_running()
            try:
                obstacle = next(self._unnoticed(), "")
                if not obstacle:
                    if awaited is None and COMMIT_MS in self._layout.settings:
                        # A status shows only the committed writes.
                        for node in chain(*self._sides()):
                            node._await_commits()
                    in_transit = set(self._in_transit())
                    awaited = in_transit if awaited is None else awaited & in_transit
                    if not awaited:
                        return
                    obstacle = min(awaited)
            except (KVSError, OSError) as error:
                obstacle = str(error)
            if (waited_s := time.monotonic() - began) > WAIT_S:
                raise NodesFailed(f"not ready after {WAIT_S:g} s: {obstacle:.500}")
            time.sleep(max(POLL_S, POLL_SHARE * waited_s))

    def _check_running(self) -> None:
        running = self._tell_demo("state")
        for node in self._nodes:
            if node not in running and node not in self._killed:
                reason = node._read_log(REASON_LINES)
                raise NodesFailed(f"{node.name} has ended; its log says:\n{reason}")

    def _unnoticed(self) -> Iterator[str]:
        """Yield what a node has yet to notice, as a sentence."""
        for side in self._sides():
            yield from _unnoticed_in_cluster(side, is_whole=side == self._nodes)

    def _in_transit(self) -> Iterator[str]:
        """Yield each write that has yet to arrive, as a sentence that names it."""
        return iter(())


class SingleNode(Nodes, Node):
    """One empty node, which keeps its data in memory."""

    def __init__(self, *, settings: Mapping[str, object] | None = None) -> None:
        """:param settings: variables of the node, such as ``KVS_DATA_BYTES_MAX``."""
        layout = Layout(nodes=1, is_in_memory=True, settings=_texts(settings))
        super().__init__(layout, ["node0"])

    def _make_node(self) -> Node:
        return self

    def reset(self) -> None:
        """
        Replace the node by a new one at the same addresses, and close all connections.

        ``client`` is a new one afterwards.
        """
        self._entered()
        self.client.close()
        self.client = self._connect()
        os.truncate(self._log_path, 0)
        self._tell_demo("reset")
        self._settle()


class _Network(Nodes):
    """Nodes that a test can cut off and kill."""

    def heal(self) -> None:
        """End the cut; return when all running nodes have each other's writes."""
        self._tell_demo("heal")
        self._cut_side = set()
        self._settle()

    def kill(self, node: Node | str) -> None:
        """End a node as ``kill -9`` does; return when the others have noticed it."""
        if (node := self._find(node)) in self._killed:
            raise ValueError(f"{node.name} is not running")
        self._tell_demo(f"kill {self._nodes.index(node)}")
        self._killed.add(node)
        self._settle()

    def start(self, node: Node | str) -> None:
        """Start a killed node with its data; return when it has caught up."""
        if (node := self._find(node)) not in self._killed:
            raise ValueError(f"{node.name} is running already")
        self._tell_demo(f"start {self._nodes.index(node)}")
        self._killed.remove(node)
        self._settle()

    def _cut(self, side: set[Node]) -> None:
        # Without this, chance would decide which side has the last writes.
        self._settle()
        self._tell_demo(
            f"cut {' '.join(str(self._nodes.index(node)) for node in side)}"
        )
        self._cut_side = side
        self._settle()

    def _find(self, wanted: Node | str) -> Node:
        self._entered()
        for node in self._nodes:
            if wanted in (node, node.name):
                return node
        names = ", ".join(self._names)
        raise ValueError(f"got {wanted!r}, expected one of these nodes: {names}")


class Cluster(_Network):
    """A cluster of empty nodes, each with a data directory."""

    def __init__(
        self,
        nodes: int = 3,
        *,
        replicas: int = 3,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        """
        :param replicas: ``K``; the other nodes are proxies.
        :param settings: variables of each node, such as ``KVS_MAJORITY_KEYS``.
        """
        _check_count("nodes", nodes, NODES_MAX)
        _check_count("replicas", replicas, NODES_MAX)
        layout = Layout(nodes=nodes, replicas=replicas, settings=_texts(settings))
        super().__init__(layout, [f"node{number}" for number in range(nodes)])

    @property
    def nodes(self) -> list[Node]:
        """All nodes, also the killed ones."""
        self._entered()
        return [*self._nodes]

    def cut(self, *nodes: Node | str) -> None:
        """
        Cut these nodes off from the others, in place of any earlier cut.

        Earlier writes reach both sides first.  Return when both have noticed the cut.
        """
        side = set(map(self._find, nodes))
        if not 0 < len(side) < len(self._names):
            raise ValueError("expected the nodes of one side: at least one, not all")
        self._cut(side)

    def _in_transit(self) -> Iterator[str]:
        for side in self._sides():
            statuses = {node.name: _status(node) for node in side}
            known = join(*(one.version_vector for one in statuses.values()))
            for name, status in statuses.items():
                if status.unfolded:
                    yield f"{name} has not applied all writes that it has received"
                for actor, last in known.items() if status.role == "replica" else ():
                    for count in range(status.version_vector.get(actor, 0), last):
                        yield f"{name} lacks write {count + 1} of {actor}"


class _End(NamedTuple):
    """One end of a link."""

    node: Node
    shop: str
    """At head office the name of the shop; empty in the shop."""


class Shops(_Network):
    """A head office and its shops, each one empty node with a data directory."""

    def __init__(
        self,
        rules: Mapping[str, str] | None = None,
        *,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        """
        :param rules: the name of each shop, and its rules as for ``kvs link add``.  By
            default ``shop1`` and ``shop2``, each with
            ``--pull price: --push sale: --send orders --receive jobs``.
        :param settings: variables of each node.
        """
        # Imported here because only shops need click, and the modules of links.
        from .cli.link_options import parse_rules, rules_of_shops

        if rules is None:
            rules = dict.fromkeys(("shop1", "shop2"), DEMO_RULES)
        texts = rules.values() if isinstance(rules, Mapping) else [None]
        if not all(isinstance(one, str) for one in texts) or OFFICE in rules:
            raise ValueError(
                f"rules: got {rules!r}, expected shops other than {OFFICE!r} with "
                f"their rules, such as {{'shop1': {DEMO_RULES!r}}}"
            )
        _check_count("the number of shops", len(rules), NODES_MAX - 1)
        try:
            parsed = {name: parse_rules(text) for name, text in rules.items()}
            shops = tuple(rules_of_shops(parsed))
        except BadConfiguration as error:
            raise ValueError(f"rules: {error}") from None
        layout = Layout(nodes=1 + len(shops), shops=shops, settings=_texts(settings))
        super().__init__(layout, [OFFICE, *rules])

    @property
    def office(self) -> Node:
        """The node of head office."""
        return self._find(OFFICE)

    def shop(self, name: str) -> Node:
        """Return the node of a shop."""
        return self._find(name)

    def cut(self, *shops: Node | str) -> None:
        """
        Cut the lines of these shops, in addition to those that are cut already.

        Earlier writes cross the lines first.  Return when both ends show the cut.
        """
        side = set(map(self._find, shops))
        if not side or self.office in side:
            raise ValueError(f"expected some of the shops {', '.join(self._names[1:])}")
        self._cut(self._cut_side | side)

    def _links(self) -> Iterator[tuple[Node, LinkRules, bool]]:
        """Yield each shop, its rules, and whether it reaches head office."""
        for shop, rules in zip(self._nodes[1:], self._layout.shops, strict=True):
            is_apart = shop in self._cut_side or {shop, self.office} & self._killed
            yield shop, rules, not is_apart

    def _unnoticed(self) -> Iterator[str]:
        links = {}
        for node in self._nodes:
            if node not in self._killed:
                yield from _unnoticed_in_cluster([node], is_whole=True)
                links[node] = {x["name"]: x for x in node._ask("/kvs/links")["links"]}
        for shop, _, is_connected in self._links():
            for end in {shop, self.office} - self._killed:
                link = links[end].get(shop.name, {"state": "unknown", "rules": []})
                if link["state"] != ("live" if is_connected else "cut"):
                    reasons = {one.get("reason") for one in link["rules"]} - {"", None}
                    shown = "; ".join([link["state"], *sorted(reasons)])
                    yield f"{end.name} shows the link of {shop.name} as {shown}"

    def _in_transit(self) -> Iterator[str]:
        # A link is also live while its last writes travel, so compare the keys.
        for shop, rules, is_connected in self._links():
            for rule in rules.rules() if is_connected else ():
                ends = [_End(shop, ""), _End(self.office, shop.name)]
                source, target = ends if rule.starts_at_shop else ends[::-1]
                for item in _lacking(rule, source, target):
                    yield f"'{rule}' of {shop.name} has not brought over {item}"


def _texts(settings: Mapping[str, object] | None) -> dict[str, str]:
    return {name: str(value) for name, value in (settings or {}).items()}


def _check_count(name: str, count: object, most: int) -> None:
    if type(count) is not int or not 1 <= count <= most:
        raise ValueError(f"{name}: got {count!r}, expected 1 to {most}")


def _status(node: Node) -> Status:
    return parse_status(node._ask("/kvs/status"))


def _unnoticed_in_cluster(side: list[Node], *, is_whole: bool) -> Iterator[str]:
    """
    Yield what keeps some nodes from working together, and without any others.

    :param is_whole: whether these are all members.  Otherwise a replica may be unable
        to catch up.
    """
    addresses = {node.http_address for node in side}
    statuses = {node.name: _status(node) for node in side}
    first = statuses[side[0].name]
    # Former proxies that are cut off lack the data, so none of them becomes a primary.
    has_data = not addresses.isdisjoint(first.view[: first.replica_count]) or any(
        one.role == "replica" and one.standing == "serving" for one in statuses.values()
    )
    for name, status in statuses.items():
        if {*status.alive} != addresses:
            yield f"{name} believes that these nodes are alive: {status.alive}"
        is_agreed = status.primary in addresses and status.primary == first.primary
        if has_data and not is_agreed:
            yield f"{name} believes that the primary is {status.primary}"
        ready = {"serving"} if is_whole else {"serving", "provisional"}
        if status.role == "replica" and status.standing not in ready:
            yield f"{name} is {status.standing}"


def _lacking(rule: Rule, source: _End, target: _End) -> Iterator[str]:
    """Describe each key or element that the target of a rule has yet to get."""
    if not rule.is_mirror:
        yield from (f"element {number + 1}" for number in _queued(rule, source))
        return
    wanted, arrived = _mirrored(rule, source), _mirrored(rule, target)
    for key in wanted.keys() | arrived.keys():
        if key not in wanted:
            yield f"the delete of {key!r}"
        elif key not in arrived or arrived[key] != wanted[key]:
            yield f"{key!r}: {wanted[key]!r}"


def _queued(rule: Rule, source: _End) -> range:
    """
    Return the serial numbers of the elements that the target of a queue may lack.

    An element stays in its list until the target has it.  Its content would not
    identify it, because an application may push the same one again and again.
    """
    with source.node._connect(timeout_s=ASK_S, db=rule.db) as client:
        [length] = client.run(["LLEN", rule.name_at(source.shop)])
    # ``links/ends/queues.py`` shows this record.
    with source.node._connect(timeout_s=ASK_S, db=0) as client:
        [record] = client.run(["HVALS", f"{QUEUES}{source.shop}:{rule.id}"])
    batches = [one for one in map(json.loads, record) if not one.get("digests")]
    moved = max((one.get("total", 0) for one in batches), default=0)
    return range(moved, moved + length)


def _mirrored(rule: Rule, end: _End) -> dict[str, object]:
    """Return the values of a mirror at one end, by their names without the prefix."""
    prefix = rule.name_at(end.shop).decode()
    with end.node._connect(timeout_s=ASK_S, db=rule.db) as client:
        return {key.removeprefix(prefix): value for key, value in client.items(prefix)}
