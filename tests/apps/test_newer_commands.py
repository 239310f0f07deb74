"""Commands from after Redis 7.2 get the replies of Valkey 9.1 or Redis 8.8."""

from __future__ import annotations

import time
from collections.abc import Sequence
from random import Random

from tests.process.events_case import COMMANDS, EventsCase
from tests.process.harness import TWISTD
from tests.process.oracle_case import OracleCase
from tests.process.redis_commands import Commands
from tests.process.redis_families import FIELD_TTL_COMMANDS, FIELD_TTLS, NEWER
from tests.process.redis_servers import REDIS_8, SEED

HISTORIES = 60
_TINY_PAGES = """
from twisted_kvs.core.settings import PageSize, Settings
Settings.__init__.__kwdefaults__["page_size"] = PageSize(items=1)
"""


class NewerTests(OracleCase):
    """One node beside Valkey."""

    def test_same_replies(self) -> None:
        """A node replies as Valkey does, also to wrong types and bad arguments."""
        (valkey, node), rng = self.beside("valkey-server"), Random(SEED)
        for _ in range(60):
            commands = Commands(rng)
            for words in map(
                commands.fill, ["HELLO protocol", *rng.choices(NEWER, k=60)]
            ):
                found, expected = node.ask([words]), valkey.ask([words])
                if words[0].upper() != b"HELLO":
                    self.assertEqual(found, expected, words)


class FieldTtlTests(OracleCase):
    """One node beside Redis 8."""

    skip = None if REDIS_8 else "KVS_REDIS_8_SERVER turns it on, and names the program"

    def compare(self, command: Sequence[str]) -> None:
        """Run histories, in which some fields expire."""
        redis, node = self.beside(REDIS_8, command)
        told = list[object]()

        def ask(*pipeline: list[bytes]) -> None:
            found, expected = node.ask([*pipeline]), redis.ask([*pipeline])
            for words, ours, theirs in zip(pipeline, found, expected, strict=True):
                told.append(words)
                self.assertEqual(ours, theirs, told)

        for seed in range(SEED, SEED + HISTORIES):
            told[:] = [f"KVS_ORACLE_SEED={seed}"]
            commands = Commands(rng := Random(seed), FIELD_TTLS)
            for line in redis, node:
                line.ask([[b"FLUSHALL"], [b"HELLO", b"%d" % (2 + seed % 2)]])
            ask(*map(commands.fill, ["SET key digits", "HSET key members members"]))
            for _ in range(30):
                forms = rng.choices(FIELD_TTLS, k=rng.choice([1, 1, 5]))
                ask(*[commands.spoil(commands.fill(form)) for form in forms])
                if rng.random() < 0.1:
                    ask(
                        words := commands.fill("HPEXPIRE key 20 FIELDS 2 member member")
                    )
                    time.sleep(0.03)
                    # Redis counts an expired field until a command names it.
                    ask([b"HMGET", words[1], *words[-2:]])

    def test_small_hashes(self) -> None:
        """The commands for TTLs of fields answer alike, also for bad arguments."""
        self.compare(TWISTD)

    def test_paged_hashes(self) -> None:
        """
        The commands for TTLs of fields also answer alike if tiny hashes have pages.
        """
        command = "-c", _TINY_PAGES + TWISTD[1], *TWISTD[2:]
        self.compare(command)

    def test_descriptions(self) -> None:
        """COMMAND describes them alike, and OBJECT names the same encodings."""
        redis, node = self.beside(REDIS_8)
        for name in map(str.encode, FIELD_TTL_COMMANDS):
            described = []
            for line in redis, node:
                [(_, [(_, row)])] = line.ask([[b"COMMAND", b"INFO", name]])
                described.append([*row[:2], row[2][1][0], *row[3:6]])
            self.assertEqual(*described)
            for what in b"GETKEYS", b"GETKEYSANDFLAGS":
                asked = [b"COMMAND", what, name, *b"k 1 FIELDS 1 f".split()]
                self.assertEqual(node.ask([asked]), redis.ask([asked]), name)
        for text in "HSET h a 1", "HEXPIRE h 99 FIELDS 1 a", f"HSET h b {'x' * 65}":
            pipeline = [text.encode().split(), b"OBJECT ENCODING h".split()]
            self.assertEqual(node.ask(pipeline), redis.ask(pipeline), text)


class EventTests(EventsCase):
    """Four nodes beside Redis 8."""

    skip = FieldTtlTests.skip

    def test_same_events(self) -> None:
        """Random commands give the keyspace events of a current Redis."""
        self.compare(COMMANDS, program=REDIS_8)

    def test_ttls_of_fields(self) -> None:
        """The commands for TTLs of fields give the same keyspace events."""
        self.compare(3000, program=REDIS_8, families=[FIELD_TTLS])
