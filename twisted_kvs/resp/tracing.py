"""
Records the commands of this node's Redis clients for SLOWLOG and MONITOR.

Commands are recorded when they are answered, so pipelines and the fast path run as
usual.  Without a monitor, a command that is not slow costs one comparison.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias

from twisted_kvs.commands.command import Command
from twisted_kvs.commands.replies import Reply, Status
from twisted_kvs.core.errors import Unauthorized
from twisted_kvs.metrics import Kind

from .reader import CommandReader, split_commands
from .transaction import Transaction

SLOW_ENTRIES_MAX, MONITORS_MAX = 1024, 16
_SLOWLOG_LIMITS, _MONITOR_LIMITS = (32, 128), (128, 1024)
"""Each is (most words shown per command, most bytes shown per word)."""
_UNPARSED_BYTES_MAX = 4096
"""The slow log keeps shorter input of the fast path unparsed, until SLOWLOG GET."""
_WITH_SECRETS = frozenset(b"AUTH HELLO CONFIG ACL MIGRATE".split())
_ESCAPES = {code: f"\\x{code:02x}" for code in range(256) if not 32 <= code < 127} | {
    ord(raw): f"\\{shown}"
    for raw, shown in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)
}

Commands: TypeAlias = bytes | list[list[bytes]]
"""Commands that run together: the fast path's raw bytes, or one list of words per
command."""
StartedCommands: TypeAlias = tuple[float, Commands, Transaction | None]
"""When some commands began, the commands, and the client's transaction at that time."""
NOT_STARTED: StartedCommands = 0.0, b"", None


class TracedClient(Protocol):
    """The details of a client that SLOWLOG and MONITOR show."""

    address: str
    name: bytes
    database: int


class SlowEntry(NamedTuple):
    """An entry of the slow log: a command, or the first of some that ran together."""

    number: int
    wall_us: int
    seconds: float
    command: bytes | list[bytes]
    further_count: int
    address: str
    name: bytes

    def reply(self) -> Reply:
        """Return the entry as SLOWLOG GET shows it."""
        words = self.command
        words = _first_command(words) if isinstance(words, bytes) else words
        shown: list[Reply] = [*words]
        if self.further_count:
            shown.append(b"... (%d more commands)" % self.further_count)
        times = self.wall_us // 1_000_000, round(self.seconds * 1e6)
        return [self.number, *times, shown, self.address.encode(), self.name]


class Tracer:
    """The slow log and the monitors of the Redis port."""

    def __init__(
        self, wall_us: Callable[[], int], commands: Mapping[bytes, Command[Any, Any]]
    ) -> None:
        self._wall_us, self._commands = wall_us, commands
        self._next_number = 0
        self.entries: deque[SlowEntry] = deque()
        """The slow log, the oldest entry first."""
        self.monitors: dict[TracedClient, Callable[[Reply], None]] = {}
        self.configure(slow_us=10_000, length=128)  # The defaults of Redis.

    def configure(self, *, slow_us: int, length: int) -> None:
        """Set the length of the slow log, and its threshold; negative turns it off."""
        self.slow_us, self.length = slow_us, length
        self._slow_s = slow_us / 1e6 if slow_us >= 0 else math.inf
        self.entries = deque(self.entries, length)
        self._update_threshold()

    def attach(self, client: TracedClient, show: Callable[[Reply], None]) -> None:
        """Start MONITOR for a client: ``show`` sends it a line for each command."""
        self.monitors[client] = show
        self._update_threshold()

    def detach(self, client: TracedClient) -> None:
        """End MONITOR for a client, if it is a monitor."""
        self.monitors.pop(client, None)
        self._update_threshold()

    def _update_threshold(self) -> None:
        self.threshold_s = 0.0 if self.monitors else self._slow_s
        """Commands that take less time need not be passed to ``record``."""

    def record(
        self,
        client: TracedClient,
        started: StartedCommands,
        results: Sequence[tuple[Kind, int]],
        now: float,
    ) -> None:
        """
        Record the commands that were answered.

        :param results: the metric kind and the status of each answered command.
        """
        began_at, commands, _ = started
        kind, status = results[0] if results else (None, None)
        if not results or status == Unauthorized.status:
            return
        # Leave out blocking commands, which have the metric kind WATCH: waiting is not
        # slowness.
        if now - began_at >= self._slow_s and kind is not Kind.WATCH:
            self._log(client, started, len(results), now - began_at)
        if self.monitors and client not in self.monitors:
            if isinstance(commands, bytes):
                commands = split_commands(commands)
            prefix = f"{self._wall_us() / 1e6:.6f} [{client.database} {client.address}]"
            for words in commands[: len(results)]:
                command = self._commands.get(words[0].upper())
                if command is None or not command.fits_arity(len(words)):
                    continue
                shown = map(_quote_word, _shorten(words, *_MONITOR_LIMITS))
                line = " ".join([prefix, *shown])
                for show in list(self.monitors.values()):
                    show(Status(line))

    def _log(
        self, client: TracedClient, started: StartedCommands, count: int, seconds: float
    ) -> None:
        _, commands, transaction = started
        shown: bytes | list[bytes]
        if isinstance(commands, bytes):
            shown = (
                commands
                if len(commands) < _UNPARSED_BYTES_MAX
                else _first_command(commands)
            )
        elif transaction and transaction.calls and commands[0][0].upper() == b"EXEC":
            call, count = transaction.calls[0], len(transaction.calls) + count - 1
            first = [call.command.name.upper().encode(), *call.words]
            shown = [b"EXEC", *_shorten(first, *_SLOWLOG_LIMITS)]
        else:
            shown = _shorten(commands[0], *_SLOWLOG_LIMITS)
        sender, times = (client.address, client.name), (self._wall_us(), seconds)
        entry = SlowEntry(self._next_number, *times, shown, count - 1, *sender)
        self.entries.append(entry)
        self._next_number += 1


def _first_command(commands: bytes) -> list[bytes]:
    """Return the first command in input of the fast path, as the slow log shows it."""
    reader = CommandReader(len(commands))
    reader.feed(commands)
    words = reader.next()
    assert isinstance(words, list), "the fast path has run it"
    return _shorten(words, *_SLOWLOG_LIMITS)


def _shorten(words: list[bytes], count: int, length: int) -> list[bytes]:
    """
    Return a command without secrets, cut to at most ``count`` words.  Each word is cut
    after ``length`` bytes.
    """
    if words[0].upper() in _WITH_SECRETS:
        return [words[0], b"(redacted)"]
    if len(words) > count:
        omitted = b"... (%d more arguments)" % (len(words) - count + 1)
        words = [*words[: count - 1], omitted]
    return [
        word[:length] + b"... (%d more bytes)" % (len(word) - length)
        if len(word) > length
        else word
        for word in words
    ]


def _quote_word(word: bytes) -> str:
    return f'"{word.decode("latin-1").translate(_ESCAPES)}"'
