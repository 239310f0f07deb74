"""The page of a machine with groups."""

from __future__ import annotations

from tests.process.asking import put
from tests.process.harness import free_names, patiently
from tests.process.machines import wait_ready
from tests.support.groups.machines import key_in

from .case import BrowserCase


class MachinePageTests(BrowserCase):
    """Two machines, each the replica of one group."""

    def test_the_whole_machine(self) -> None:
        """The page has the keys of all groups, a row for each, and their number."""
        names = free_names(2)
        for name in names:
            self.node(
                name,
                VIEW=",".join(names),
                K="1",
                KVS_GROUPS="2",
                KVS_DATA_BYTES_MAX="64mb",
            ).start()
        wait_ready(*self.nodes)
        keys = [key_in(group, 2) for group in (0, 1)]
        self.browser.open(f"http://{names[0]}/ui")
        self.shows("h1", "Both nodes agree")
        for key in keys:
            patiently(put, names[0], key, "v")
        self.shows("#nodes li + li", "replica of 1 of 2 groups")
        self.shows("#groups tbody tr", "replica", "node 0")
        self.shows("#groups tbody tr + tr", "proxy", "node 1")
        self.shows("#cap", "0 of 64", "noeviction")
        self.shows("#count", "2 keys")
        self.shows("#keys", *keys)
        self.shows("#changes", *keys)
        self.check_page()
        self.nodes[1].stop()
        self.node(names[1], VIEW=",".join(names), K="1", KVS_DATA_DIR="").start()
        self.shows("h1", f"{names[1]} has 1 group, this machine has 2")
