"""Lists and streams on their way from and to Redis."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence

from tests.resp.redis_case import OneNodeCase
from twisted_kvs.cli.transfer.redis_connection import Words
from twisted_kvs.cli.transfer.redis_format import as_commands
from twisted_kvs.cli.transfer.redis_sequences import SourceSequence
from twisted_kvs.core.crdt.contents import ValueKind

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
