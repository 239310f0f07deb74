"""Lists and streams on their way from and to Redis."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any

from tests.support.resp.queues import ask, read
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.commands.sequences.copies import FlatGroup
from twisted_kvs.commands.sequences.stream_ids import id_at
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.transfer.redis import consumer_groups as redis_groups
from twisted_kvs.transfer.redis.sequences import SourceSequence
from twisted_kvs.transfer.redis_connection import Refusal, Words
from twisted_kvs.transfer.redis_format import as_commands

JOBS = [b"%d" % n for n in range(1200)]


class SequenceTests(OneNodeCase):
    """A node stands in for Redis."""

    def copy(self, meanwhile: str) -> tuple[list[bytes], str]:
        """Read a list, with a command after each page; also return what is reported."""

        def ask(commands: Sequence[Words]) -> Iterator[object]:
            yield from [self.ask(*words) for words in commands]
            self.ask(*meanwhile.split())

        self.ask("RPUSH", "q", *JOBS)
        source = SourceSequence(ask, b"q", ValueKind.LIST, len(JOBS))
        copied = [one for part in source.parts() for one in part.contents]
        return copied, " ".join(source.flaws)

    def test_a_growing_list(self) -> None:
        """The copy ends where the list ended at its beginning."""
        self.assertEqual(self.copy("RPUSH q new"), (JOBS, ""))

    def test_a_shifting_list(self) -> None:
        """The import does not pass off the copy as exact."""
        self.assertIn("has changed while it was read", self.copy("LPOP q")[1])

    def test_equal_ids(self) -> None:
        """Redis gets every entry of a stream, also if two have one id."""
        entries = [[name, ["f", "v"]] for name in ("5-0", "5-0", "5-1", "6-0")]
        line = json.dumps({"key": "s", "kind": "stream", "value": entries})
        [commands] = as_commands([line.encode()])
        ids = re.findall(rb"\d-\d", commands)
        self.assertEqual(ids, [b"5-0", b"5-1", b"5-2", b"6-0"])

    def test_equal_ids_stay_pending(self) -> None:
        """A pending entry that gets another id is pending with that."""
        entries = [[name, ["f", "v"]] for name in ("5-0", "5-0", "5-1", "6-0")]
        group = {"name": "g", "last_delivered_id": "6", "pending": [["5-1", "a", 1, 2]]}
        line = {"key": "s", "kind": "stream", "value": entries, "last_id": "6-0"}
        self.line.write(*as_commands([json.dumps(line | {"group": group}).encode()]))
        self.cluster.advance(1)
        self.line.received()
        [[_, who, _, count]] = ask(self.line, "XPENDING", "s", "g", "5-2", "+", 9)
        self.assertEqual((who, count), (b"a", 2))


class GroupTests(OneNodeCase):
    """A node stands in for a Redis whose group has nine entries, of which six pend."""

    def copy(self, meanwhile: str) -> tuple[list[FlatGroup], str]:
        """Read the group, with commands after each request; also return the flaws."""

        def pipeline(commands: Sequence[Words]) -> Iterator[Any]:
            replies = [self.ask(*words) for words in commands]
            if commands[0][1] != b"STREAM":
                for command in meanwhile.split(","):
                    self.ask(*command.split())
            for one in replies:
                yield Refusal(str(one)) if isinstance(one, RefusedCommand) else one

        self.patch(redis_groups, "PART_MAX", 2)
        self.ask("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        for number in range(1, 10):
            self.ask("XADD", "s", f"0-{number}", "f", "v")
        for who in "abc":
            read(self.line, "COUNT", 2, who=who)
        source = SourceSequence(pipeline, b"s", ValueKind.STREAM, 9)
        source.inspect(pipeline)
        parts = list(source.parts())
        self.assertEqual([one.after for one in parts], [1] * (len(parts) - 1) + [0])
        return [copy for one in parts for _, copy in one.groups], " ".join(source.flaws)

    def test_busy_consumers(self) -> None:
        """All entries up to the group's last id are pending, and no later ones."""
        parts, flaws = self.copy("XADD s * f v,XREADGROUP GROUP g new STREAMS s >")
        pending = [id_at(at) for one in parts for at in one.pending]
        self.assertEqual((id_at(parts[0].last), pending), (9, [*range(1, 10)]))
        self.assertEqual(flaws, "")

    def test_too_many_consumers(self) -> None:
        """No pending entry is lost with its consumer."""
        self.patch(redis_groups, "CONSUMERS_MAX", 2)
        parts, flaws = self.copy("PING")
        owners = [one.consumer for part in parts for one in part.pending.values()]
        self.assertEqual((len(owners), owners.count(b"imported")), (6, 2))
        self.assertIn("too many consumers", flaws)

    def test_deleted_meanwhile(self) -> None:
        """The import goes on, and does not pass off the copy as exact."""
        self.assertIn("no such key", self.copy("DEL s")[1])
