"""The last release and this program read each other's headers (R29)."""

from __future__ import annotations

import subprocess
import sys

import msgspec

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.sources import RELEASES
from twisted_kvs.core.messages.peer import Header, Hindrance

PROGRAM = """
import sys, msgspec
sys.path.insert(0, sys.argv[1])
from twisted_kvs.core.messages import peer
assert peer.__file__.startswith(sys.argv[1])
header = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=peer.Header)
sys.stdout.buffer.write(msgspec.msgpack.encode(header))
"""


class HeaderTests(ClusterCase):
    """The released program runs in a process of its own, from its wheel."""

    def test_released_program_keeps_all_that_it_knows_of_a_header(self) -> None:
        self.start(2, 2)
        header = self.node(0).replication.messenger.header()
        hindered = msgspec.structs.replace(header, hindrance=Hindrance.DISK_FULL)
        [wheel] = RELEASES.glob("*/*.whl")
        ran = subprocess.run(
            [sys.executable, "-c", PROGRAM, str(wheel)],
            input=msgspec.msgpack.encode(hindered),
            stdout=subprocess.PIPE,
            check=True,
        )
        self.assertEqual(msgspec.msgpack.decode(ran.stdout, type=Header), hindered)
