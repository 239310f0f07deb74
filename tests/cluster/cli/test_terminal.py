"""What commands print to a terminal, and to a pipe."""

from __future__ import annotations

import json
import sys
from contextlib import redirect_stderr, redirect_stdout
from io import BytesIO, StringIO, TextIOWrapper
from typing import TextIO

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.cli import progress
from twisted_kvs.cli.main import main
from twisted_kvs.client import Client

HOSTILE = "ü\x1b]0;title\x07\x9b2J\x7f\u202e\r."


class Terminal(BytesIO):
    """Collects what a terminal would receive."""

    def isatty(self) -> bool:
        return True


class TerminalTests(SynchronousTestCase):
    """Another client has written control characters."""

    def setUp(self) -> None:
        self.world = World()
        self.world.start(1)
        self.client = MemoryClient(self.world, self.world.names)
        self.addCleanup(self.client.close)
        self.client.put("text", HOSTILE)

    def connect(self, nodes: str, **options: str | None) -> Client:
        """Return the client of a command."""
        return MemoryClient(self.world, nodes, **options)

    def printed(
        self,
        output: BytesIO,
        *arguments: str,
        encoding: str = "utf-8",
        piped: TextIO | None = None,
    ) -> bytes:
        """Run a command; return its errors, and its output unless that is piped."""
        given = [*arguments, "--node", self.world.names[0]]
        stream = TextIOWrapper(output, encoding, write_through=True)
        with redirect_stdout(piped or stream), redirect_stderr(stream):
            self.assertRaises(SystemExit, main, given, obj=self.connect)
        return output.getvalue()

    def test_a_terminal_gets_text(self) -> None:
        """No command lets a value, a key or a message control the terminal."""
        self.client.put("key\u202e", 1)
        for arguments in (
            ("get", "text"),
            ("get", "--json", "text"),
            ("why", "text"),
            ("ls",),
            ("export",),
            ("get", "text", "--payload", "/\x1b[2J/missing"),
            ("get", "text", HOSTILE),
        ):
            shown = self.printed(Terminal(), *arguments).decode()
            self.assertIn("\\", shown, arguments)
            self.assertTrue(shown.replace("\n", "").isprintable(), repr(shown))

    def test_escapes(self) -> None:
        """Lines, tabs and letters stay, as does the meaning of JSON."""
        self.client.put("mixed", "ü\ta\r\n\x1b".encode() + b"\xff")
        shown = self.printed(Terminal(), "get", "mixed")
        self.assertEqual(shown.decode(), "ü\ta\r\n\\u001b\\xff")
        shown = self.printed(Terminal(), "get", "mixed", encoding="latin-1")
        self.assertEqual(shown[:2], b"\xfc\t")
        state = json.loads(self.printed(Terminal(), "get", "--json", "text"))
        self.assertEqual(state["value"], HOSTILE)

    def test_progress(self) -> None:
        """A terminal shows it while a backup is saved or loaded; a log does not."""
        self.patch(progress, "FIRST_S", 0.0)
        file = self.mktemp()
        for errors, is_shown in ((Terminal, True), (BytesIO, False)):
            with open(file, "w") as saved:
                shown = self.printed(errors(), "export", piped=saved)
            self.assertEqual(b"\x1b[Kexporting: " in shown, is_shown, shown)
            self.assertEqual(shown.rpartition(b"\r\x1b[K")[2], b"")
            shown = self.printed(errors(), "import", "--overwrite", file)
            self.assertEqual(b"(100 %)" in shown, is_shown, shown)
            self.assertRegex(shown.rpartition(b"\r\x1b[K")[2], b"^1 keys written")

    def test_a_pipe_gets_the_bytes(self) -> None:
        """Scripts get exactly what was written."""
        piped = self.printed(BytesIO(), "get", "--raw", "text")
        self.assertEqual(piped, HOSTILE.encode())

    def test_closed_streams(self) -> None:
        """A command that needs one says so; a backup into nothing is no success."""
        self.patch(sys, "stdin", None)
        for arguments in ("put", "text", "-"), ("import", "-"):
            self.assertIn(
                b"input, which is closed", self.printed(BytesIO(), *arguments)
            )
        errors = StringIO()
        with redirect_stdout(None), redirect_stderr(errors):
            ended = self.assertRaises(SystemExit, main, ["export"], obj=self.connect)
        self.assertEqual(ended.code, 2)
        self.assertIn("standard output is closed", errors.getvalue())
