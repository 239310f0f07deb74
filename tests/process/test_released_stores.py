"""Real nodes on the data directories of released machines that ran alone."""

from __future__ import annotations

import json
import shutil

from tests.releases.make_store import (
    ANSWERS,
    ASSUMING,
    SINGLES,
    WITH_GROUPS,
    prepare_node,
    read_redis,
    send_command,
)

from .harness import PROJECT, NodeProcess
from .machines import wait_ready
from .released import ReleasedCase


class SingleTests(ReleasedCase):
    """A machine with groups, and a node that only assumed its protocol version."""

    def unpack(self, name: str) -> tuple[NodeProcess, dict[str, str]]:
        """Return a node on the data of the last release, and its replies back then."""
        [wheel] = PROJECT.glob("tests/releases/*/*.whl")
        packed = wheel.with_name("singles.tar.xz")
        shutil.unpack_archive(packed, self.directory / "kvs-data")
        node = prepare_node(self.directory, name, **SINGLES[name])
        self.nodes.append(node)
        return node, json.loads(wheel.with_name(ANSWERS).read_bytes())["singles"][name]

    def open(self, name: str) -> tuple[NodeProcess, dict[str, str]]:
        """Check that all replies are as they were, and increment a counter."""
        node, replies = self.unpack(name)
        self.start_current(node)
        wait_ready(node)
        self.assertEqual(read_redis(name), replies)
        self.assertEqual(send_command(name, "INCR crdt/counter"), "7")
        node.stop()
        return node, replies | {"GET crdt/counter": "b'7'"}

    def test_groups(self) -> None:
        """Each group opens its store."""
        self.open(WITH_GROUPS)

    def test_assumed_version(self) -> None:
        """A store of format 4 has CRDTs; its node can be rolled back."""
        node, replies = self.open(ASSUMING)
        self.start_released(node)
        wait_ready(node)
        self.assertEqual(read_redis(ASSUMING), replies)
