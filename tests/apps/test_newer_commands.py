"""Commands from after Redis 7.2 get the replies of Valkey 9.1."""

from __future__ import annotations

import os
from random import Random

from tests.process.oracle_case import OracleCase
from tests.process.redis_commands import Commands
from tests.process.redis_families import NEWER
from tests.process.redis_servers import SEED


class NewerTests(OracleCase):
    """One node beside Valkey."""

    skip = None if os.environ.get("KVS_APP_TESTS") else "KVS_APP_TESTS turns it on"

    def test_same_replies(self) -> None:
        """Also for keys of other types, and for bad arguments."""
        (valkey, node), rng = self.beside("valkey-server"), Random(SEED)
        for _ in range(60):
            commands = Commands(rng)
            for words in map(
                commands.fill, ["HELLO protocol", *rng.choices(NEWER, k=60)]
            ):
                found, expected = node.ask([words]), valkey.ask([words])
                if words[0].upper() != b"HELLO":
                    self.assertEqual(found, expected, words)
