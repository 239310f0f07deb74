"""Real nodes on the data directories of released machines that ran alone."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from functools import partial

from tests.process.asking import status
from tests.process.harness import PROJECT, NodeProcess, wait_until
from tests.process.machines import wait_ready
from tests.process.released import ReleasedCase
from tests.releases.make_store import (
    ABSENT,
    ANSWERS,
    ASSUMING,
    EARLY,
    FORGETTING,
    LINK_FILE,
    LINKED,
    MIRRORED_LIST,
    SHOP,
    SINGLES,
    WITH_GROUPS,
    WITHOUT_VIEW,
    follows_change,
    has_traded,
    prepare_node,
    read_setup,
    send_command,
)
from tests.support.storage.sqlite.closed_stores import run_sql
from twisted_kvs.storage.api import STORE_FORMAT


class SingleTests(ReleasedCase):
    """A machine with groups, nodes without another member, and the ends of a link."""

    def open(self, name: str) -> Iterator[tuple[NodeProcess, dict[str, str]]]:
        """
        Start a node on the data of each release, check that all replies are as they
        were, increment a counter, and stop the node.
        """
        for packed in sorted(PROJECT.glob("tests/releases/*/singles.tar.xz")):
            answers = json.loads(packed.with_name(ANSWERS).read_bytes())
            if not (replies := answers["singles"].get(name)):
                continue
            place = self.directory / packed.parent.name
            shutil.unpack_archive(packed, place / "kvs-data")
            node = prepare_node(place, name, **SINGLES[name])
            self.nodes.append(node)
            self.start_current(node)
            wait_ready(node)
            self.assert_replies(name, replies)
            self.assertEqual(send_command(name, "INCR crdt/counter"), "7")
            node.stop()
            yield node, replies | {"GET crdt/counter": "b'7'"}

    def assert_replies(self, name: str, replies: dict[str, str]) -> None:
        """A node gives these replies to their commands."""
        self.assertEqual({text: send_command(name, text) for text in replies}, replies)

    def test_groups(self) -> None:
        """Each group opens its store."""
        self.assertTrue(list(self.open(WITH_GROUPS)))

    def test_journal_and_votes(self) -> None:
        """Writes that only the log or the journal had are there; majority keys work."""
        self.assertTrue(list(self.open(EARLY)))

    def test_forgotten_evictions(self) -> None:
        """The node still knows the member whose late writes it has to evict."""
        bypassed = set()
        for node, _ in self.open(FORGETTING):
            self.start_current(node)
            bypassed.add(tuple(status(FORGETTING)["data"]["bypassed"]))
            node.stop()
        self.assertEqual(bypassed, {(ABSENT,)})

    def test_assumed_version(self) -> None:
        """
        The last release can still open a store that has newer types than its format.
        """
        for node, replies in self.open(ASSUMING):
            self.start_released(node)
            wait_ready(node)
            self.assert_replies(ASSUMING, replies)
            node.stop()

    def test_without_view(self) -> None:
        """A node without a view upgrades the store that 0.8.0 has left in format 9."""
        formats = {
            run_sql(node.data, "PRAGMA user_version")[0]
            for node, _ in self.open(WITHOUT_VIEW)
        }
        self.assertEqual(formats, {(STORE_FORMAT,)})

    def test_link(self) -> None:
        """
        An updated link needs no choice, and sends once what has waited at either end.
        """
        judged = 0
        for packed in sorted(PROJECT.glob("tests/releases/*/singles.tar.xz")):
            place = self.directory / packed.parent.name
            shutil.unpack_archive(packed, place / "kvs-data")
            if not (place / LINK_FILE).exists():
                continue
            judged += 1
            ends = [prepare_node(place, name, **LINKED[name]) for name in LINKED]
            self.nodes += ends
            self.start_current(*ends)
            wait_until("the link catches up", partial(has_traded, "sent", "waiting"))
            self.assertIn("NOPERM", send_command(SHOP, "SET price:sent 2"))
            if setup := json.loads(packed.with_name(ANSWERS).read_bytes()).get("setup"):
                wait_until("the added rule runs", partial(follows_change, "updated"))
                self.assertEqual(read_setup(), {"for_all": []} | setup)
            wait_until(
                "the list is mirrored",
                lambda: len({send_command(end, MIRRORED_LIST) for end in LINKED}) == 1,
            )
            for node in ends:
                node.stop()
        self.assertGreater(judged, 0)
