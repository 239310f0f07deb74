"""R29: beside the last release, the same siblings show the same at all nodes."""

from __future__ import annotations

import subprocess
import sys
from itertools import product

import msgspec

from tests.support.protocol.merging_case import MergingCase
from tests.support.sources import RELEASES
from twisted_kvs.core.crdt.contents import plain_of
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION
from twisted_kvs.core.versions import Antichain, winner
from twisted_kvs.simulation.world.values import durable_values

CHANGES = (
    "SET k old",
    "SET k text PX 1",
    "SET k 5 EX 3000",
    "EXPIRE k 9000",
    "INCR k, EXPIRE k 6000",
)
PROGRAM = """
import sys, msgspec
sys.path.insert(0, sys.argv[1])
from twisted_kvs.core import versions
from twisted_kvs.core.crdt.contents import plain_of
assert versions.__file__.startswith(sys.argv[1])
keys = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=list[versions.Antichain])
shown = [(plain_of(won.value), won.expires) for won in map(versions.winner, keys)]
sys.stdout.buffer.write(msgspec.msgpack.encode(shown))
"""


def released_joins(keys: list[Antichain]) -> object:
    """Return the value and expiry that the released program shows for each key."""
    [wheel] = RELEASES.glob("*/*.whl")
    ran = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(wheel)],
        input=msgspec.msgpack.encode(keys),
        stdout=subprocess.PIPE,
        check=True,
    )
    return msgspec.msgpack.decode(ran.stdout)


class UpgradeTests(MergingCase):
    """Two upgraded nodes write concurrently, while the second node is not upgraded."""

    older = True

    def setUp(self, **tuned: object) -> None:
        super().setUp()
        self.upgrade(0)
        self.upgrade(2)

    def upgrade(self, at: int) -> None:
        del self.cluster.speaks[self.names[at]]
        self.injector.restart(at)
        self.cluster.advance(2)

    def test_ttls_of_strings(self) -> None:
        """The joins are those of the release, also after the last node's upgrade."""
        pairs = {f"k{n}": two for n, two in enumerate(product(CHANGES, repeat=2))}
        for key in pairs:
            self.ask(0, f"INCR {key}")
        self.cut_off()
        for key, pair in pairs.items():
            for at, commands in zip((0, 2), pair, strict=True):
                for command in commands.split(","):
                    self.ask(at, command.replace("k", key))
        self.assertEqual(self.node(0).protocol.agreed, PROTOCOL_MIN)
        one, other = (durable_values(self.node(at)) for at in (0, 2))
        keys = [one(key) + other(key) for key in pairs]
        shown = [[plain_of(v.value or b""), v.expires] for v in map(winner, keys) if v]
        self.assertEqual(shown, released_joins(keys))
        self.injector.heal()
        self.upgrade(1)
        self.assertEqual(self.node(0).protocol.agreed, PROTOCOL_VERSION)
        self.assert_everywhere("GET k1", None)
