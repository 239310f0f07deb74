"""Commands as they arrive, in pieces or damaged."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.commands.command import ARGUMENTS_MAX
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.resp import reader as reader_module
from twisted_kvs.resp.reader import (
    CALL_AGAIN,
    LINE_BYTES_MAX,
    WINDOW_BYTES,
    CommandReader,
    ProtocolFault,
    split_line,
)
from twisted_kvs.simulation.world.redis_client import encode_command

BYTES_MAX = 1000
PIECES = st.sampled_from([b"\r", b"\n", b"\r\n", b"$1", b"$0", b"*1", b"x", b"y" * 20])
WORDS = st.lists(PIECES, max_size=4).map(b"".join)


def read(*pieces: bytes, bytes_max: int = BYTES_MAX) -> list[list[bytes]]:
    """Return the commands in some input."""
    reader, commands = CommandReader(bytes_max), []
    for piece in pieces:
        reader.feed(piece)
        while (command := reader.next()) is not None:
            commands += [] if command is CALL_AGAIN else [command]
    return commands


class ReaderTests(SynchronousTestCase):
    """A reader finds the same commands however they arrive."""

    def test_pieces(self) -> None:
        """The reader finds the same commands wherever the input is cut."""
        commands = [[b"SET", b"k", b"v\r\n" * 20], [b"PING"], [b"GET", b""]]
        data = b"".join(encode_command(*one) for one in commands) + b"\r\nPING x\n"
        expected = [*commands, [b"PING", b"x"]]
        self.assertEqual(read(data), expected)
        self.assertEqual(read(*(bytes([byte]) for byte in data)), expected)
        for at in range(len(data)):
            self.assertEqual(read(data[:at], data[at:]), expected)

    @given(st.lists(st.lists(WORDS, min_size=1, max_size=11), max_size=3))
    def test_any_arguments(self, commands: list[list[bytes]]) -> None:
        """Arguments that look like the protocol stay arguments, of any length."""
        data = b"".join(encode_command(*one) for one in commands)
        self.assertEqual(read(data), commands)
        self.assertEqual(read(data[:-1]), commands[:-1])

    def test_long_argument(self) -> None:
        """An argument of several windows may be cut anywhere, and counts as memory."""
        command = [b"SET", b"k", b"\r\n" * WINDOW_BYTES, b"NX"]
        data = encode_command(*command)
        size = len(data)
        for at in range(-13, 0):
            pieces = data[:50], data[50:at], data[at:] + data
            self.assertTrue(read(*pieces, bytes_max=size) == [command] * 2)
        self.assertRaises(ProtocolFault, read, data[:50], data[51:], bytes_max=size)
        reader = CommandReader(size)
        reader.feed(data[:WINDOW_BYTES])
        self.assertIn(reader.next(), (None, CALL_AGAIN))
        self.assertApproximates(reader.held_bytes, WINDOW_BYTES, 200)

    def test_memory(self) -> None:
        """What a client announces costs nothing before it arrives."""
        reader = CommandReader(BYTES_MAX)
        reader.feed(b"*%d\r\n$400000000\r\nabc" % ARGUMENTS_MAX)
        self.assertIn(reader.next(), (None, CALL_AGAIN))
        self.assertLess(reader.held_bytes, 2 * BYTES_MAX)

    def test_too_large(self) -> None:
        """A command that is too large is skipped, and the next one is read."""
        reader = CommandReader(BYTES_MAX)
        large = encode_command("SET", "k", "x" * BYTES_MAX, "EX", "10")
        for at in range(0, len(large), 100):
            self.assertIn(reader.next(), (None, CALL_AGAIN))
            self.assertLess(reader.held_bytes, BYTES_MAX + 200)
            reader.feed(large[at : at + 100])
        self.assertRaises(TooLarge, reader.next)
        reader.feed(encode_command("PING"))
        self.assertEqual(reader.next(), [b"PING"])

    def test_too_many_arguments(self) -> None:
        """
        A command with too many arguments is skipped, and its error names the limit.
        """
        self.patch(reader_module, "ARGUMENTS_MAX", 500)
        for data in encode_command(*[""] * 501), b"a " * 501 + b"\n":
            reader = CommandReader(BYTES_MAX)
            reader.feed(data + encode_command("PING"))
            error = self.assertRaises(TooLarge, reader.next)
            self.assertIn("501 arguments; the limit is 500", str(error))
            self.assertEqual(reader.next(), [b"PING"])

    def test_a_long_backlog(self) -> None:
        """Input that has waited is read in parts, and nothing is lost between them."""
        commands = [[b"ECHO", b"%d" % at * (at % 100)] for at in range(5000)]
        reader = CommandReader(BYTES_MAX)
        for command in commands:
            reader.feed(encode_command(*command))
        self.assertLess(len(reader.unparsed()[0]), reader.held_bytes / 2)
        found = [one for one in iter(reader.next, None) if one is not CALL_AGAIN]
        self.assertEqual(found, commands)

    def test_faults(self) -> None:
        """Input that is not this protocol ends the connection."""
        for data, problem in (
            (b"*3000000000\r\n", "invalid multibulk length"),
            (b"*9999999999999999999999999999\r\n", "invalid multibulk length"),
            (b"*x\r\n", "invalid multibulk length"),
            (b"*1\r\nPING\r\n", "expected '$', got 'P'"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n$99999999999\r\n", "invalid bulk length"),
            (b"*1\r\n$4\r\nPINGPONG", "expected the end of an argument"),
            (b'SET a "b\r\n', "unbalanced quotes"),
            (b"x" * (LINE_BYTES_MAX + 1), "too big inline request"),
        ):
            error = self.assertRaises(ProtocolFault, read, data)
            self.assertIn(problem, str(error))

    def test_lines(self) -> None:
        """People may type commands, with quotes."""
        for line, words in (
            (b"", []),
            (b"  a  b ", [b"a", b"b"]),
            (b'set a \'b c\' "\\x41\\n\\""', [b"set", b"a", b"b c", b'A\n"']),
            (b"a ''", [b"a", b""]),
            (b"a\"b c\" 'it\\'s'", [b"ab c", b"it's"]),
        ):
            self.assertEqual(split_line(line), words)
