"""Redis clients that write the keys and lists of links."""

from __future__ import annotations

from random import Random
from typing import Any

from twisted_kvs.core.keys.link_rules import PARTS
from twisted_kvs.simulation.checks.link_flows import Flow
from twisted_kvs.simulation.checks.link_mirrors import BULK, EDITED, MirrorFlow
from twisted_kvs.simulation.checks.link_queues import QueueFlow
from twisted_kvs.simulation.excuses.promises import STALE
from twisted_kvs.simulation.testbed import operation

from .testbed import LinkTestbed, SimulatedEnd

NAMES = "abcdef"
ITEMS = 7
"""Each write of a collection adds at least so many new items."""
JUNK = f"{BULK}junk"
"""The names of the keys of a flood that have 1 kB or more begin with this."""
HEARD_S = 1.0
"""After so long, all nodes of a head office without faults have heard of a change."""
_KEY = object()
"""Stands for the key in a command."""
_REMOVE = {"hash": "HDEL", "set": "SREM", "zset": "ZREM"}
_Command = tuple[Any, ...]


class LinkClients:
    """Writes at the source of a rule, and tells the checkers."""

    def __init__(self, testbed: LinkTestbed) -> None:
        self._testbed = testbed
        self._rng = Random(testbed.office.simulation.testbed.seed)
        self._items: list[str] = []
        """The items that were added to a large collection, the oldest first."""

    def _mirrors(self, shop: int, rule: str) -> list[MirrorFlow]:
        """Return the flow of a shop's rule, and then the others with its source."""
        own = self._testbed.shop(shop).flows[rule]
        flows = dict.fromkeys([own, *(one.flows[rule] for one in self._testbed.shops)])
        return [
            f for f in flows if isinstance(f, MirrorFlow) and f.source is own.source
        ]

    def _run(self, flow: Flow, *commands: _Command, size: int = 0) -> list[Any] | None:
        end = flow.source
        assert isinstance(end, SimulatedEnd)
        self._testbed.written_bytes += size
        end.own_bytes += size
        node = end.serving()
        return end.transact(node, *commands) if node else None

    def _write(
        self, flows: list[MirrorFlow], *writes: tuple[str, _Command], size: int = 0
    ) -> None:
        """Run commands on the named keys, under each prefix that the rule may have."""
        prefixes = dict.fromkeys(prefix for flow in flows for prefix in flow.sources)
        commands = [
            tuple(prefix + name if word is _KEY else word for word in command)
            for prefix in prefixes
            for name, command in writes
        ]

        def note() -> None:
            for flow in flows:
                flow.written_at |= {name.encode(): flow.now for name, _ in writes}

        note()
        self._run(flows[0], *commands, size=size * len(prefixes))
        note()

    def _read(self, flow: Flow, command: str, name: str) -> Any:
        """Return the reply to a command; None if the source does not serve it now."""
        replies = self._run(flow, (command, flow.sources[0] + name))
        return replies and replies[0]

    @operation
    def write_key(
        self, shop: int, rule: str, name: str, kind: str, anew: bool = True
    ) -> None:
        """Replace a key by a small value of a kind, or add to its value."""
        number = next(self._testbed.numbers)
        items = [f"{number}.{n}" for n in range(ITEMS + number % 3)]
        pairs = [word for one in items for word in (one, one)]
        commands: dict[str, list[_Command]] = {
            "text": [("SET", _KEY, number)],
            "counter": [("INCRBY", _KEY, number)],
            "hash": [("HSET", _KEY, *pairs)],
            "set": [("SADD", _KEY, *items)],
            "zset": [("ZADD", _KEY, *pairs)],
            "list": [("RPUSH", _KEY, *items)],
            "stream": [("XADD", _KEY, "*", "n", one) for one in items],
        }
        writes = [("DEL", _KEY)] * anew + commands[kind]
        self._write(self._mirrors(shop, rule), *[(name, one) for one in writes])

    @operation
    def write_keys(self, shop: int, rule: str) -> None:
        """Write several texts in one transaction."""
        command = "SET", _KEY, next(self._testbed.numbers)
        self._write(self._mirrors(shop, rule), *[(name, command) for name in NAMES])

    @operation
    def expire_key(self, shop: int, rule: str, name: str, after_ms: int = 0) -> None:
        """Give a key a TTL; 0 deletes it."""
        for flow in (flows := self._mirrors(shop, rule)):
            flow.deleted.add(name.encode())
            flow.expiring.update([name.encode()] if after_ms else ())
        self._write(flows, (name, ("PEXPIRE", _KEY, after_ms)))

    @operation
    def forget_deletes(self, shop: int, rule: str) -> None:
        """Delete so many other keys that the source forgets its earlier deletes."""
        flow = self._testbed.shop(shop).flows[rule]
        self._run(flow, *[("SET", f"other:{n}", "x") for n in range(20)])
        self._run(flow, *[("DEL", f"other:{n}") for n in range(20)])
        self._testbed.wait(5)

    @operation
    def add_to(self, shop: int, rule: str, count: int = 1, size: int = 0) -> None:
        """Write new keys or elements of a size that no compression makes smaller."""
        flow, numbers = self._testbed.shop(shop).flows[rule], self._testbed.numbers
        if isinstance(flow, QueueFlow):
            label = b"%s/%d." % (flow.name.encode(), next(numbers))
            bulks = enumerate(self._rng.randbytes(size) for _ in range(count))
            self._push(shop, flow, [b"%s%d %s" % (label, *one) for one in bulks])
            return
        flows = self._mirrors(shop, rule)
        stopped = [one for one in flows if self._is_stopped(one)]
        # Write many at once, since the monitor reads all keys after each commit.
        for start in range(0, count, step := max(50_000 // (size + 100), 1)):
            names = [
                f"{JUNK if size >= 1000 else BULK}{next(numbers)}"
                for _ in range(min(step, count - start))
            ]
            for one in stopped:
                one.embargoed.update(map(str.encode, names))
            writes = [(n, ("SET", _KEY, self._rng.randbytes(size + 1))) for n in names]
            self._write(flows, *writes, size=(size + 100) * len(names))

    @operation
    def push_equal(self, shop: int, rule: str, count: int) -> None:
        """Push elements that are all the same."""
        flow = self._testbed.shop(shop).flows[rule]
        assert isinstance(flow, QueueFlow)
        self._push(shop, flow, [b"%s/same " % flow.name.encode()] * count)

    def _push(self, shop: int, flow: QueueFlow, elements: list[bytes]) -> None:
        source, size = flow.source, sum(map(len, elements))
        assert isinstance(source, SimulatedEnd)
        if self._is_stopped(flow) and b"/same " not in elements[0]:
            flow.embargoed.update(elements)
        if node := source.serving():
            self._testbed.written_bytes += size
            for end in self._testbed.office, self._testbed.shop(shop).end:
                end.own_bytes += size
            replies = source.transact(node, ("LPUSH", flow.sources[0], *elements))
            flow.on_push(elements, node, is_stored=replies is not None)

    def _is_stopped(self, flow: Flow) -> bool:
        """Whether all of head office has heard that a rule is dropped or paused."""
        testbed = self._testbed
        [shop] = [one for one in testbed.shops if one.name == flow.name]

        def is_stopped() -> bool:
            record = shop.setups.record()
            if record is None or record.issued != shop.branch.token.iat:
                return False
            return record.is_paused or not flow.rule_among(record.rules())

        is_heard = testbed.now - testbed.changed_at >= HEARD_S
        return is_heard and is_stopped() and testbed.office.is_whole() and is_stopped()

    @operation
    def scribble(self, shop: int, rule: str, anew: bool = False) -> None:
        """
        A client of a mirror's target tries to write a key under the prefix.

        :param anew: whether it deletes its earlier keys, so that their number stays.
        """
        flow = self._mirrors(shop, rule)[0]
        target, name = flow.target, b"client%d" % next(self._testbed.numbers)
        assert isinstance(target, SimulatedEnd)
        old = [one for one in flow.written_at if anew and one.startswith(b"client")]
        flow.deleted.update(old)
        for prefix in dict.fromkeys(flow.targets):
            deletes = [("DEL", prefix + one.decode()) for one in old]
            if target.is_whole() and (node := target.serving()):
                flow.written_at[name] = flow.now
                flow.tampered.add(name)
                if target.transact(
                    node, *deletes, ("SET", prefix + name.decode(), name)
                ):
                    flow.choice = flow.choice or "continue"

    def delete_junk(self, flow: MirrorFlow) -> None:
        """Delete the large keys of floods."""
        names = [n for n in flow.written_at if n.startswith(JUNK.encode())]
        flows = [
            one
            for one in self._testbed.flows(flow.source)
            if isinstance(one, MirrorFlow) and one.rules == flow.rules
        ]
        for one in flows:
            one.deleted.update(names)
        self._write(flows, *[(name.decode(), ("DEL", _KEY)) for name in names])

    # Large collections, under the name ``g``.

    @operation
    def fill_collection(
        self, shop: int, rule: str, kind: str, items: int, renames: bool = False
    ) -> None:
        """Replace the collection by a new one, after ``DEL`` or by ``RENAME``."""
        built = "draft" if renames else _KEY
        commands = [("DEL", built), self._adding(kind, built, self._new(items, EDITED))]
        commands += [("RENAME", built, _KEY)] * renames
        flows = self._mirrors(shop, rule)
        self._write(flows, *[("g", one) for one in commands], size=60 * items)

    @operation
    def edit_item(self, shop: int, rule: str, how: str, item: int = 0) -> None:
        """``set``, ``remove`` or ``expire`` one item of the collection."""
        flows, name = self._mirrors(shop, rule), EDITED[item]
        if (kind := self._read(flows[0], "TYPE", "g")) not in _REMOVE:
            return
        command: _Command = _REMOVE[kind], _KEY, name
        if how == "expire" and kind == "hash":
            command = "HPEXPIRE", _KEY, (2000, 900_000)[item % 2], "FIELDS", 1, name
            for flow in flows:
                flow.expiring.add(b"g")
        elif how == "set":
            command = self._adding(kind, _KEY, [name])
        self._write(flows, ("g", command))

    @operation
    def churn(self, shop: int, rule: str, items: int, times: int = 1) -> None:
        """Add so many items, or remove them if negative: pages split or empty."""
        flows = self._mirrors(shop, rule)
        for _ in range(times):
            if (kind := self._read(flows[0], "TYPE", "g")) not in _REMOVE:
                return
            if items > 0:
                command = self._adding(kind, _KEY, self._new(items))
            else:
                command = _REMOVE[kind], _KEY, *self._oldest(flows, -items)
            self._write(flows, ("g", command), size=60 * abs(items))
            self._testbed.wait(0.1)

    def _new(self, items: int, first: tuple[str, ...] = ()) -> list[str]:
        names = [self._rng.randbytes(10).hex() for _ in range(items)]
        self._items = names if first else self._items + names
        return [*first, *names]

    def _oldest(self, flows: list[MirrorFlow], items: int) -> list[str]:
        names, self._items = self._items[:items], self._items[items:]
        for flow in () if self._items else flows:
            flow.deleted.add(b"g")
        return names or ["none"]

    def _adding(self, kind: str, key: object, names: list[str]) -> _Command:
        """Return the command that adds items to a collection, or changes them."""
        number = next(self._testbed.numbers)
        if kind == "set":
            return "SADD", key, *names
        if kind == "hash":
            return "HSET", key, *(word for one in names for word in (one, number))
        return "ZADD", key, *(word for one in names for word in (number, one))

    @operation
    def await_copy(self, shop: int, rule: str, elements: int) -> None:
        """Wait up to 2 s until the target has so many elements of a hidden list."""
        target = self._testbed.shop(shop).flows[rule].target
        assert isinstance(target, SimulatedEnd)
        for _ in range(200):
            if target.fault(STALE, since=self._testbed.now - 1):
                return
            hidden = target("KEYS", f"{PARTS}*")
            lists = [key for key in hidden if target("TYPE", key) == "list"]
            if sum(target("LLEN", key) for key in lists) >= elements:
                self._testbed.events["copy met"] += 1
                return
            self._testbed.cluster.advance(0.01)
