"""A chain whose operator makes and imports backups."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.links.chain import ChainCase, Cluster
from tests.support.links.terminal import Terminal
from twisted_kvs.cli.commands.restore import import_
from twisted_kvs.client import backup
from twisted_kvs.links.calls.reports import Hold


class ImportCase(ChainCase):
    """A chain whose operator makes and imports backups."""

    def setUp(self) -> None:
        self.said: list[str] = []

    def terminal(self, end: Cluster | None = None) -> Terminal:
        return Terminal(self.chain, end or self.office)

    def export(self, prefix: str = "", **options: Any) -> list[bytes]:
        with self.terminal(options.pop("end", None)) as client:
            pieces = backup.export(client, prefix, **options)
            return b"".join(pieces).splitlines(keepends=True)

    def export_as_0_8_0(self) -> list[bytes]:
        return [line for line in self.export() if b'"links"' not in line]

    def load(self, lines: Any, end: Cluster | None = None, **options: Any) -> None:
        """Send one bulk load, as the Python client and an older ``kvs`` do."""
        with self.terminal(end) as client:
            backup.load(client, lines, warn=self.said.append, **options)

    def kvs_import(
        self, lines: list[bytes], before_line: Callable[[], Any] = lambda: None
    ) -> None:
        terminal = self.terminal()
        terminal.before_line = before_line
        with TemporaryDirectory() as directory:
            (path := Path(directory, "backup")).write_bytes(b"".join(lines))
            terminal.run_command(import_, "--overwrite", str(path))

    def slowly(self, lines: list[bytes]) -> Iterator[bytes]:
        for line in lines:
            yield line
            self.advance(15)

    def order(self, *names: str) -> None:
        self.shop("LPUSH", "orders", *names)
        self.advance(1)

    def job(self, *names: str) -> None:
        self.office("LPUSH", "shop7:jobs", *names)
        self.advance(1)

    def holds(self) -> dict[str, Hold]:
        self.advance(10)
        found = self.chain.status()
        assert found is not None
        return {one.rule.kind: one.hold for one in found.rules if one.hold}

    def paused(self) -> set[str]:
        """Give each rule something to do, and return the kinds of the paused rules."""
        self.office("SET", "price:probe", 1)
        self.shop("SET", "sale:probe", 1)
        self.order("probe")
        self.job("probe")
        self.advance(20)
        found = self.chain.status()
        assert found is not None
        return {x.rule.kind for x in found.rules if "kvs link unpause" in x.reason}

    def new_orders(self) -> list[bytes]:
        """Return the orders at both ends whose names begin with "new"."""
        orders = self.office.queue("orders") + self.shop.queue("orders")
        return [one for one in orders if one.startswith(b"new")]
