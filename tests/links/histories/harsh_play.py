"""
The operations of a shop's ordinary week: slow lines, caps, imports and wrong clocks.

The link runs with its real limits, over a ``Wire``.  While time passes, the status of
both ends is checked.  Besides the promises of ``Play``, these hold:

- All data arrives within a time that follows from its bytes and the line's speed.
- The line carries little else.
- No mirror keeps a client from writing, or an order from arriving.
"""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from tests.links.wire import Wire
from twisted_kvs.cli.client_options import Incomplete
from twisted_kvs.cli.commands.link_unpause import unpause
from twisted_kvs.cli.commands.restore import import_
from twisted_kvs.core.errors import CapReached
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.simulation.world.terminal import Killed

from .backups import Terminal
from .flows import BULK, EDITED, Flow
from .play import SETTLE_S, Play
from .statuses import BLIND_S, LAST_SECONDS, StatusCheck

LOOK_S = 5.0
"""How often the status is checked."""
SLOWNESS = 3
"""How many times as long as its bytes need a transfer may take."""
IDLE_BYTES_PER_S = 600
"""More than the reports and checkpoints of an idle link need."""
QUIET_S = 130
"""Longer than two pauses between the tries of a rule."""
FIELD_BYTES = 10_000
"""What the change of one field may cost."""
ORDER_S, ORDER_BYTES = 15, 60_000
"""An order waits at most so long, or as long as the line needs for so many bytes."""
PROXIES: dict[str, dict[str, Any]] = {
    "none": {},
    "tunnel": {"buffer_bytes": 16_000},
    "nginx": {
        "request_bytes_max": 2**20,
        "buffers_requests": True,
        "buffer_bytes": 2**22,
    },
    "strict": {"request_bytes_max": 300_000, "buffers_requests": True},
}
_REMOVE = {"hash": "HDEL", "set": "SREM", "zset": "ZREM"}
_DRAW = {"hash": "HRANDFIELD", "set": "SRANDMEMBER", "zset": "ZRANDMEMBER"}
_TWO_SHOPS = re.compile(r"(another|other|second|two|several) (shop|cluster)|same file")


class _Backup(NamedTuple):
    pushed: int
    """How many elements the end had pushed before its backup."""
    waiting: list[bytes]
    """Those of them that the backup has for certain."""


class HarshPlay(Play):
    """Runs a history on a line with a speed, and checks the status meanwhile."""

    def __init__(
        self, shops: int, offices: int, seed: int, directory: Path, **more: Any
    ) -> None:
        """:param directory: for backups."""
        super().__init__(shops, offices, seed, wire=Wire(), **more)
        self.chain.reach("live", end=self.chain.office)
        self._directory, self._rng = directory, Random(seed)
        self._statuses = StatusCheck(self.chain, self._flows.values())
        self._looked_at = 0.0
        self._written_bytes = 0
        """What clients have written since the history last settled."""
        self._own_bytes = dict.fromkeys(self._flows, 0)
        """About what each end has got from clients and queues."""
        self._caps = dict.fromkeys(self._flows, math.inf)
        self._value_limits = dict.fromkeys(self._flows, math.inf)
        self._flapping: dict[str, float] = {}
        self._backups: dict[str, _Backup] = {}
        self._killed_imports: dict[str, str] = {}
        """How each end's last import has run, if it was killed."""

    @property
    def _now(self) -> float:
        return float(self.chain.machines.clock.seconds())

    def _other(self, end: str) -> str:
        return "office" if end == "shop" else "shop"

    def _line_s(self, size: float) -> float:
        """Return how long the line needs for so many bytes."""
        return size / self.chain.wire.up.bytes_per_s

    def _upset(self) -> None:
        """Note that any key or element may just have changed behind the link's back."""
        for flow in self._flows.values():
            flow.upset_at = self._now

    def _may_be_full(self, end: str) -> bool:
        """Whether clients and queues may have used up the room that mirrors leave."""
        # That is a tenth of the cap, and half of it is for records and tombstones.
        return self._own_bytes[end] > self._caps[end] / 20

    def _after_run(
        self, end: str, commands: Iterable[tuple[Any, ...]], errors: Iterable[Exception]
    ) -> None:
        super()._after_run(end, commands, errors)
        for error in () if self._may_be_full(end) else errors:
            assert "OOM" not in str(error), f"a mirror fills an end: {end}: {error}"

    def wait(self, seconds: float) -> None:
        until = self._now + seconds
        while self._now < until - 0.001:
            self.chain.advance(min(until - self._now, LOOK_S))
            if self._now >= self._looked_at + LOOK_S:
                self._looked_at = self._now
                self._statuses.look()

    # The line, and the settings of the ends.

    def line(self, kbit: float, proxy: str = "none") -> None:
        """Give the line a speed, and one of ``PROXIES``."""
        wire = self.chain.wire
        vars(wire).update(vars(Wire(wire.up, wire.down, **PROXIES[proxy])))
        wire.set_speed(kbit)

    def cut_line(self, how: str = "reset") -> None:
        """Cut the line with a ``reset`` of its connections, or ``silently``."""
        self.heal_line()
        self.chain.wire.is_silent = how == "silently"
        if how == "silently":
            self._statuses.blind_until = self._now + BLIND_S
        super().cut_line()
        self.chain.advance(0.001)

    def heal_line(self) -> None:
        self.chain.wire.is_silent = False
        super().heal_line()
        if self._flapping:
            self.chain.cut_repeatedly(**self._flapping)

    def flap(self, up_s: float) -> None:
        """From now on, cut the line again and again, also while the history settles."""
        self._flapping = {"up_s": up_s, "down_s": 1}
        self.heal_line()

    def cap(self, end: str, kb: int) -> None:
        """Give an end a cap, before it has data; 0 removes the cap."""
        self._caps[end] = kb * 1000 or math.inf
        self._restart(end, data_bytes_max=kb * 1000 or None)

    def limit(self, end: str, kb: int) -> None:
        """Give an end a limit for a value; 0 restores the default."""
        self._value_limits[end] = kb * 1000 or math.inf
        self._restart(end, value_bytes_max=kb * 1000 or 2**24)

    def clock(self, end: str, ahead_s: int) -> None:
        """Set an end's wall clock; keys with a TTL may differ until ``settle``."""
        for name in self._flows[end].source.names:
            self.chain.machines.set_skew(name, ahead_s * 10**6)
        for flow in self._flows.values():
            flow.has_wrong_clock = True

    # Large values and elements.

    def _write(self, end: str, size: int, *commands: tuple[Any, ...]) -> bool:
        self._written_bytes += size
        self._own_bytes[end] += size
        return self._run(end, *commands)

    def flood(self, end: str, keys: int, kb: float) -> None:
        """Write so many new keys of a size that no compression makes smaller."""
        prefix, size = self._flows[end].prefixes[0] + BULK, int(kb * 1000)
        prefix += "junk" * (kb >= 1)
        for _ in range(keys):
            key = f"{prefix}{next(self._numbers)}"
            self._write(end, size + 100, ("SET", key, self._rng.randbytes(size)))

    def unflood(self, end: str) -> None:
        """Delete the keys of floods that have 1 kB or more."""
        flow = self._flows[end]
        self._await(flow.source)
        if keys := flow.source("KEYS", f"{flow.prefixes[0]}{BULK}junk*"):
            self._run(end, ("DEL", *map(bytes.decode, keys)))

    def push_large(self, end: str, kb: int) -> None:
        element = b"%d." % next(self._numbers) + self._rng.randbytes(kb * 1000)
        self._written_bytes += len(element)
        for one in self._own_bytes:
            self._own_bytes[one] += len(element)
        self._push(end, [element])

    def fill(self, end: str, key: str, kind: str, items: int, by: str = "DEL") -> None:
        """Replace a key by a large collection, ``by`` a ``DEL`` or a ``RENAME``."""
        key = self._flows[end].prefixes[0] + key
        names = [*EDITED, *(self._rng.randbytes(10).hex() for _ in range(items))]
        built = key if by == "DEL" else "draft"
        commands = [("DEL", built), _adding(kind, built, names, next(self._numbers))]
        renames = [("RENAME", built, key)] * (by == "RENAME")
        self._write(end, 60 * items, *commands, *renames)

    def edit(self, end: str, key: str, how: str, item: int = 0) -> None:
        """``set``, ``remove`` or ``expire`` one item of a large collection."""
        flow, name = self._flows[end], EDITED[item]
        kind = self._read(end, "TYPE", whole := flow.prefixes[0] + key)
        if how == "expire" and kind == "hash":
            after_ms = (2000, 900_000)[item % 2]
            self._run(end, ("HPEXPIRE", whole, after_ms, "FIELDS", 1, name))
            flow.expiring.add(key.encode())
        elif kind in _REMOVE and how == "set":
            self._run(end, _adding(kind, whole, [name], next(self._numbers)))
        elif kind in _REMOVE:
            self._run(end, (_REMOVE[kind], whole, name))

    def churn(self, end: str, key: str, items: int, times: int = 1) -> None:
        """Add so many items, or remove them if negative: pages split or empty."""
        whole = self._flows[end].prefixes[0] + key
        for _ in range(times):
            if (kind := self._read(end, "TYPE", whole)) not in _REMOVE:
                return
            if items > 0:
                names = [self._rng.randbytes(10).hex() for _ in range(items)]
                self._write(end, 60 * items, _adding(kind, whole, names, 1))
            elif names := self._read(end, _DRAW[kind], whole, -items):
                self._write(end, -60 * items, (_REMOVE[kind], whole, *names))
            self.wait(0.1)

    def _read(self, end: str, *words: str | int) -> Any:
        """Return the reply to a command; None if the end does not serve it now."""
        cluster = self._flows[end].source
        with contextlib.suppress(RefusedCommand, IndexError):
            return cluster(*words, at=cluster.primaries()[0])
        return None

    # Backups, and other writes behind the link's back.

    def backup(self, end: str) -> None:
        flow = self._flows[end]
        if self._choice is None:
            self._await(flow.source)
            path = str(self._directory / end)
            Terminal(self.chain, flow.source).save_backup(path)
            waiting = flow.source.queue(flow.lists[0])
            self._backups[end] = _Backup(len(flow.pushed), waiting)

    def wipe(self, end: str) -> None:
        """Replace an end by an empty one, for which there is a backup."""
        if self._choice is not None:
            self.settle()
        if end not in self._backups:
            self.backup(end)
        incoming = self._flows[self._other(end)]
        self._await(incoming.source)
        self._await(incoming.target)
        waiting = incoming.source.queue(incoming.lists[0])
        arrived = set(incoming.target.queue(incoming.lists[1]))
        self.restore(end, "empty", "continue")
        incoming.losable = {*incoming.pushed} - ({*waiting} - arrived)

    def restore(self, end: str, what: str, choice: Any) -> None:
        super().restore(end, what, choice)
        self._flows[end].is_source_restored = True
        self._upset()

    def load(self, end: str, how: str, line_s: float = 0, lines: int = 0) -> None:
        """
        Import an end's backup, ``plain`` or with ``keep``; a shop runs unlinked then.

        :param line_s: the time for each line.  Meanwhile the other end pushes elements.
        :param lines: after how many lines the import is killed; 0: never; -1: before
            the backup's last line.
        """
        if end not in self._backups:
            self.backup(end)
        if end not in self._backups:
            return  # The last restore has not settled.
        flow, incoming = self._flows[end], self._flows[self._other(end)]
        if how == "plain":
            flow.may_be_lost += flow.pushed[self._backups[end].pushed :]
        if self._choice is None:
            incoming.losable = set() if how == "keep" else None
        elif how == "plain" and not incoming.losable:
            incoming.losable = None
        self._choice = self._choice or "continue"
        if end == "shop":
            self._restart(end, link=None)
        self._await(flow.source)
        terminal, numbers = Terminal(self.chain, flow.source), count(1)

        last_line = (self._directory / end).read_bytes().splitlines(keepends=True)[-1]

        def before_line() -> None:
            terminal.is_killed |= lines == -1 and terminal.next_line == last_line
            terminal.is_killed |= (number := next(numbers)) == lines + 1 > 1
            if line_s and number < 40:
                self.chain.advance(line_s)
                self.push(self._other(end), 1)

        terminal.before_line = before_line
        words = [
            "--keep" if how == "keep" else "--overwrite",
            str(self._directory / end),
        ]
        if self._killed_imports.get(end) != "plain":  # No ``keep`` completes that.
            self._killed_imports[end] = how
        with contextlib.suppress(Killed, *[CapReached] * self._may_be_full(end)):
            # ``--keep`` leaves the keys of links out, and says so by its status.
            with contextlib.suppress(*[Incomplete] * (how == "keep")):
                terminal.run_command(import_, *words)
            if self._killed_imports[end] == how:
                del self._killed_imports[end]
            if how == "plain":
                restored = set(self._backups[end].waiting) - {b"same"}
                flow.may_be_lost = [e for e in flow.may_be_lost if e not in restored]
        if end == "shop":
            self._restart(end, link=self.chain.rules)
        self._upset()

    def unpause(self, end: str) -> None:
        """Give up a killed import.  Otherwise ``settle`` runs it again."""
        if self._killed_imports.pop(end, None):
            self._await(cluster := self._flows[end].source)
            Terminal(self.chain, cluster).run_command(unpause)
            self._upset()

    def unlinked(self, key: str, how: str) -> None:
        """Run the shop without its link, and ``set`` or ``delete`` a pulled key."""
        flow = self._flows["office"]
        self._restart("shop", link=None)
        flow.deleted.add(key)
        flow.tampered.add(key.encode())
        whole = flow.prefixes[1] + key
        self._run("shop", ("SET", whole, "local") if how == "set" else ("DEL", whole))
        self.write("shop", key, "text")
        self._restart("shop", link=self.chain.rules)
        self._upset()

    def twin(self) -> None:
        """Start a second shop with the same file; head office must name that."""
        for end in self._flows:
            self.write(end, "a", "text")
            self.push(end, 1)
        self.settle()
        self._statuses.blind_until = math.inf
        twin = self.chain.start_twin()
        self._await(twin)
        twin("SET", "sale:twin", 1)
        reasons = set()
        for _ in range(60):
            self.wait(1)
            status = self.chain.status(self.chain.office)
            reasons |= {rule.reason for rule in status.rules} if status else set()
        twin.kill(keep_disk=False)
        self._statuses.blind_until = self._now + LAST_SECONDS
        assert any(map(_TWO_SHOPS.search, reasons)), f"two shops unnamed: {reasons}"

    # Demands at a moment of the history's choice.

    def prompt_order(self) -> None:
        """Demand that a new order waits neither behind a mirror, nor for its room."""
        flow = self._flows["shop"]
        if self._choice or self._flapping:
            return
        self._end_faults()
        self.push("shop", 1)  # When this one has arrived, the link is back.
        limit_s = max(ORDER_S, self._line_s(ORDER_BYTES))
        if self._may_be_full("office") or any(len(one) > 1000 for one in flow.pushed):
            return
        for wait_s in SETTLE_S + limit_s, limit_s:
            until = self._now + wait_s
            while waiting := flow.source.queue(flow.lists[0]):
                assert self._now < until, f"an order waits: {waiting[:5]}"
                self.wait(1)
            self.push("shop", 1)

    def quiet(self) -> None:
        """Demand that the line becomes idle, whatever the ends refuse."""
        flapping, self._flapping = self._flapping, {}
        self._end_faults()
        until, wire = self._now + self._settle_s() + QUIET_S, self.chain.wire
        while True:
            before = wire.carried
            self.wait(QUIET_S)
            if (carried := wire.carried - before) < QUIET_S * IDLE_BYTES_PER_S:
                break
            assert self._now < until, f"never idle: {carried} bytes in {QUIET_S} s"
        self._flapping = flapping

    def cheap_edit(self, end: str, key: str, how: str) -> None:
        """Demand that the change of one item costs about its own size."""
        self._flapping = {}
        self.settle()
        self.wait(LAST_SECONDS)
        before, began = self.chain.wire.carried, self._now
        self.edit(end, key, how)
        self.wait(5)
        self.settle()
        allowed = FIELD_BYTES + (self._now - began) * IDLE_BYTES_PER_S
        carried = self.chain.wire.carried - before
        assert carried < allowed, f"one item is dear: {carried} bytes"

    # The end.

    def _settle_s(self) -> float:
        # After a restore, or a forgotten delete, all keys may travel once more.
        size = self._written_bytes + sum(self._own_bytes.values())
        slowness = SLOWNESS * (2 if self._flapping else 1)
        return SETTLE_S + BLIND_S + slowness * self._line_s(size)

    def _make_room(self, end: str) -> None:
        """Do what an operator must do so that the other end takes an end's data."""
        flow, other = self._flows[end], self._other(end)
        if self._own_bytes[end] > self._caps[other] / 2:
            self.unflood(end)
        if _size(flow) + _size(self._flows[other]) > self._caps[other] / 3:
            self.cap(other, 0)
        keys = flow.source.contents(flow.prefixes[0] + BULK).values()
        sizes = [len(value) for _, value, _ in keys]
        if max([*sizes, *map(len, flow.pushed)], default=0) > self._value_limits[other]:
            self.limit(other, 0)

    def settle(self) -> None:
        self._end_faults()
        for end, how in [*self._killed_imports.items()]:
            if self._may_be_full(end):
                self.cap(end, 0)
            self.load(end, how)
        for end in self._flows:
            self._make_room(end)
        if self._flows["shop"].has_wrong_clock:
            self.chain.machines.skew_us.clear()
            self._restart("shop")  # A shop checks its mirrors when it starts.
            self._upset()
        for flow in self._flows.values():
            flow.has_wrong_clock = False
        if self._choice is not None:
            self._backups.clear()
        super().settle()
        self._written_bytes = 0


def _adding(kind: str, key: str, names: list[str], number: int) -> tuple[Any, ...]:
    """Return the command that adds items to a collection, or changes them."""
    if kind == "set":
        return "SADD", key, *names
    if kind == "hash":
        return "HSET", key, *(word for one in names for word in (one, number))
    return "ZADD", key, *(word for one in names for word in (number, one))


def _size(flow: Flow) -> int:
    """Return about how many bytes the target of a flow must store."""
    keys = flow.source("KEYS", f"{flow.prefixes[0]}*")
    sizes = [flow.source("MEMORY", "USAGE", key) or 0 for key in keys]
    return sum(sizes) + sum(map(len, flow.pushed))
