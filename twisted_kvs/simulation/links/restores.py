"""
Restores of a whole end: from copies of its disks, on empty machines, and by imports.

These are the causes for which a rule of a shop's file may hold.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from twisted_kvs.client import KVSError, backup
from twisted_kvs.core.causality import Name
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls.reports import Choice
from twisted_kvs.simulation.checks.link_mirrors import MirrorFlow
from twisted_kvs.simulation.checks.link_queues import QueueFlow
from twisted_kvs.simulation.testbed import operation
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.simulation.world.terminal import Killed, Terminal

from .clients import LinkClients
from .operators import LinkOperators
from .testbed import LinkTestbed, SimulatedEnd

_PUSHES_MAX = 40
"""During an import, the other end pushes an element after so many of its lines."""


class _Snapshot(NamedTuple):
    disks: dict[Name, SimulatedDisk]
    pushed: dict[QueueFlow, int]
    """How many elements the end had pushed before."""


class _Backup(NamedTuple):
    lines: list[bytes]
    pushed: dict[QueueFlow, int]
    waiting: set[bytes]
    """The elements that the backup has for certain."""


class Restores:
    """Takes an end back to an earlier state, and tells the checkers what it loses."""

    def __init__(
        self,
        testbed: LinkTestbed,
        clients: LinkClients,
        operators: LinkOperators,
        settle: Callable[[], None],
    ) -> None:
        self._testbed, self._clients, self._operators = testbed, clients, operators
        self._settle = settle
        self.is_unsettled = False
        """Whether an end was restored since the history last settled."""
        self._snapshots: dict[End, _Snapshot] = {}
        self._backups: dict[End, _Backup] = {}
        self._killed_imports: dict[tuple[int, str], bool] = {}
        """Whether the import that was killed at an end has kept keys."""

    def _queues(self, end: End, *, outgoing: bool) -> list[QueueFlow]:
        flows = [one for one in self._testbed.flows(end) if isinstance(one, QueueFlow)]
        return [one for one in flows if (one.source is end) == outgoing]

    def _pushed(self, end: End) -> dict[QueueFlow, int]:
        return {one: len(one.pushed) for one in self._queues(end, outgoing=True)}

    def _goes_back(
        self, end: SimulatedEnd, pushed: dict[QueueFlow, int], choice: Choice
    ) -> None:
        """:param pushed: how many of its elements the end keeps, if any."""
        flows = [*self._testbed.flows(end)]
        self._operators.expect_return(flows)
        self._operators.keeps = self._operators.keeps or "shop"
        for flow in flows:
            flow.on_restore(end)
            flow.choice = choice if flow.is_fixed else "continue"
        for queue in self._queues(end, outgoing=True):
            queue.may_be_lost += queue.pushed[pushed.get(queue, 0) :]
        for shop in self._testbed.shops:
            shop.setups.on_restore(end)
        self.is_unsettled = True
        self._testbed.events["end restored"] += 1

    @operation
    def snapshot_end(self, shop: int, end: str) -> None:
        """Copy the disks of an end."""
        at = self._testbed.end(shop, end)
        if not self.is_unsettled:
            disks = {name: disk.copied() for name, disk in at.machines.disks.items()}
            self._snapshots[at] = _Snapshot(disks, self._pushed(at))

    @operation
    def restore_end(self, shop: int, end: str, choice: Choice = "continue") -> None:
        """Replace the machines of an end: by its snapshot, or if it has none, empty."""
        at = self._testbed.end(shop, end)
        if self.is_unsettled:
            self._settle()
        disks, pushed = self._snapshots.pop(at, _Snapshot({}, {}))
        at.simulation.repair()
        if choice == "take-back" and at is not self._testbed.office:
            choice = "fill"
        self._goes_back(at, pushed, choice)
        at.kill_all(keep_disks=False)
        at.machines.disks.update(disks)
        at.recover()
        for flow in self._testbed.flows(at):
            flow.on_restore(at)

    def _export(self, end: SimulatedEnd) -> list[bytes]:
        end.recover()
        with (terminal := Terminal(end)).command():
            pieces = backup.export(terminal, warn=lambda _: None)
            return b"".join(pieces).splitlines(keepends=True)

    @operation
    def export_end(self, shop: int, end: str) -> None:
        """Make a backup of an end."""
        at = self._testbed.end(shop, end)
        if not self.is_unsettled:
            lines, pushed = self._export(at), self._pushed(at)
            waiting = {element for queue in pushed for element in queue.waiting()}
            self._backups[at] = _Backup(lines, pushed, waiting)

    @operation
    def lose_end(self, shop: int, end: str) -> None:
        """Replace an end by an empty one.  Only what had arrived there may be lost."""
        at = self._testbed.end(shop, end)
        if self.is_unsettled:
            self._settle()
        losable = {}
        for queue in self._queues(at, outgoing=False):
            assert isinstance(queue.source, SimulatedEnd)
            queue.source.recover()
            at.recover()
            waiting = {one for one in queue.waiting() if b"/same " not in one}
            losable[queue] = {*queue.pushed} - (waiting - {*queue.arrived()})
        self._snapshots.pop(at, None)
        self.restore_end(shop, end)
        for queue, elements in losable.items():
            queue.losable = elements

    @operation
    def import_end(
        self, shop: int, end: str, keep: bool = False, line_ms: int = 0, lines: int = 0
    ) -> None:
        """
        Import the backup of an end, if it has one.  A shop runs without its link then.

        :param keep: whether existing keys stay, as with ``kvs import --keep``.
        :param line_ms: the time for each line.  Meanwhile the other end pushes.
        :param lines: after how many lines the import is killed; 0: never; -1: before
            the last one.
        """
        testbed, at = self._testbed, self._testbed.end(shop, end)
        if (saved := self._backups.get(at)) is None:
            return
        for queue in self._queues(at, outgoing=False):
            if not self.is_unsettled or not (keep or queue.losable):
                queue.losable = set() if keep else None
        self._goes_back(at, self._pushed(at) if keep else saved.pushed, "continue")
        link = at.machines.settings.link
        at.restart(link=None) if link else at.recover()

        def paced() -> Iterator[bytes]:
            for number, line in enumerate(saved.lines):
                if lines and number == lines % len(saved.lines):
                    raise Killed
                if line_ms and number < _PUSHES_MAX:
                    testbed.cluster.advance(line_ms / 1000)
                    self._clients.add_to(shop, "jobs" if link else "orders")
                yield line

        for flow in testbed.flows(at):
            if isinstance(flow, MirrorFlow) and flow.target is at:
                flow.on_import()
        # No import with ``keep`` completes one without.
        was_kept = self._killed_imports.get((shop, end), True)
        self._killed_imports[shop, end] = keep and was_kept
        with suppress(Killed, *[KVSError] * at.may_be_full):
            _load(at, paced(), keep=keep)
            if was_kept or not keep:
                del self._killed_imports[shop, end]
            for queue in () if keep else saved.pushed:
                restored = {one for one in saved.waiting if b"/same " not in one}
                restored = restored if queue.is_fixed else set()
                queue.may_be_lost = [e for e in queue.may_be_lost if e not in restored]
        if link:
            at.restart(link=link)
        for flow in testbed.flows(at):
            flow.upset_at = testbed.now

    @operation
    def unpause(self, shop: int, end: str) -> None:
        """Give up a killed import.  Otherwise the operator runs it again in the end."""
        if self._killed_imports.pop((shop, end), None) is not None:
            (at := self._testbed.end(shop, end)).recover()
            with (terminal := Terminal(at)).command():
                backup.unpause_links(terminal)
            for flow in self._testbed.flows(at):
                flow.upset_at = self._testbed.now

    @operation
    def copy_office(self) -> None:
        """Start a test node with a backup of head office."""
        if self._operators.copy is None:
            lines = self._export(self._testbed.office)
            self._operators.copy = self._testbed.start_stranger(Settings())
            _load(self._operators.copy, iter(lines), keep=False)

    @operation
    def run_unlinked(self, shop: int, name: str, deletes: bool = False) -> None:
        """Run a shop without its link, and set or delete a pulled key."""
        own = self._testbed.shop(shop)
        flow, link = own.flows["prices"], own.end.machines.settings.link
        assert isinstance(flow, MirrorFlow)
        own.end.restart(link=None)
        flow.deleted.add(name.encode())
        flow.tampered.add(name.encode())
        key = flow.targets[0] + name
        if node := own.end.serving():
            own.end.transact(node, ("DEL", key) if deletes else ("SET", key, "local"))
        self._clients.write_key(shop, "sales", name, "text")
        own.end.restart(link=link)
        for one in own.flows.values():
            one.upset_at = self._testbed.now

    def finish_imports(self) -> None:
        """Run the killed imports again."""
        for (shop, end), keep in [*self._killed_imports.items()]:
            if (at := self._testbed.end(shop, end)).may_be_full:
                at.set_limits(cap_kb=0)
            self.import_end(shop, end, keep)

    def on_settled(self) -> None:
        """Forget the copies, since the checkers now go on from what has arrived."""
        self.is_unsettled = False
        self._snapshots.clear()
        self._backups.clear()


def _load(end: End, lines: Iterator[bytes], *, keep: bool) -> None:
    """Send the requests of ``kvs import`` for a backup with the state of links."""
    with (terminal := Terminal(end)).command():
        whole = backup.Import()
        if not keep:
            whole.pause_links(terminal)
        backup.load(terminal, lines, only_new=keep, warn=lambda _: None, part_of=whole)
        whole.finish(terminal)
