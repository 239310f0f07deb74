"""Real nodes on the data directories of released machines that ran alone."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator

from tests.releases.make_store import (
    ABSENT,
    ANSWERS,
    ASSUMING,
    EARLY,
    FORGETTING,
    SINGLES,
    WITH_GROUPS,
    prepare_node,
    send_command,
)

from .asking import status
from .harness import PROJECT, NodeProcess
from .machines import wait_ready
from .released import ReleasedCase


class SingleTests(ReleasedCase):
    """A machine with groups, and nodes whose other member is away."""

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
        """A write that was only in the journal is there, and majority keys work."""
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
        """Its store has newer types than its format; the last release can open it."""
        for node, replies in self.open(ASSUMING):
            self.start_released(node)
            wait_ready(node)
            self.assert_replies(ASSUMING, replies)
            node.stop()
