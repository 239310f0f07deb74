"""
Parses the arguments of a Redis command.

Each argument that a parser takes is charged to the command's estimate of its work
(``meter.py``), so no loop over options stalls the node.  A parser that uses ``rest``
must charge for the arguments itself.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence

from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.values import Converted, to_stored

from .meter import WORD_US, Meter
from .replies import RedisError

SYNTAX = "ERR syntax error"
INTEGERS = range(-(2**63), 2**63)
_INTEGER_PATTERN = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_CURSOR = re.compile(rb"(?:[-+]?[0-9]{1,20})?")
NO_INTEGER = "ERR value is not an integer or out of range"
_UNCHARGED_WORDS = 16
"""This many arguments are not charged: the overhead of a command includes them."""


class Args:
    """A cursor that parses the arguments of one Redis command, from left to right."""

    def __init__(
        self,
        name: str,
        words: Sequence[bytes],
        value_bytes_max: int,
        meter: Meter,
        *,
        database: int,
    ) -> None:
        """:param name: the command's name in lower case, for error messages."""
        self.name, self.meter, self.database = name, meter, database
        self._words, self._at = words, 0
        self.value_bytes_max = value_bytes_max

    def __len__(self) -> int:
        """Return how many arguments are left."""
        return len(self._words) - self._at

    def __iter__(self) -> Iterator[bytes]:
        """Consume the remaining arguments one by one."""
        while self:
            yield self.take()

    def of(self, name: str, words: Sequence[bytes]) -> Args:
        """Return a parser for a command that a script calls; it shares the meter."""
        return Args(
            name, words, self.value_bytes_max, self.meter, database=self.database
        )

    def take(self) -> bytes:
        try:
            word = self._words[self._at]
        except IndexError:
            raise wrong_count(self.name) from None
        self._at += 1
        if self._at > _UNCHARGED_WORDS:
            self.meter.charge_overhead(WORD_US)
        return word

    def rest(self) -> list[bytes]:
        at, self._at = self._at, len(self._words)
        return list(self._words[at:])

    def key(self) -> str:
        return stored_key(self.database, self.take())

    def keys(self) -> list[str]:
        return [stored_key(self.database, raw) for raw in self.meter.each(self.rest())]

    def value(self, converted: Converted = ()) -> bytes:
        """Consume the next argument as a string value; return its stored encoding."""
        content = self.take()
        for argument, stored in converted:
            if argument is content:
                return stored
        return to_stored(content, self.value_bytes_max)

    def integer(self) -> int:
        return integer(self.take())

    def negatable(self) -> int:
        """Consume the next argument as an integer whose negative has 64 bits, too."""
        if (number := self.integer()) == INTEGERS.start:
            most = INTEGERS[-1]
            raise RedisError(
                f"ERR value is out of range, value must between {-most} and {most}"
            )
        return number

    def count(self, error: str = "ERR value is out of range, must be positive") -> int:
        """Consume the next argument as an integer that must not be negative."""
        return not_negative(self.take(), error, malformed=error)

    def counted_keys(self, *, few: str, many: str, other: str = "") -> list[str]:
        """
        Consume ``numkeys key [key ...]``, and return the stored keys.

        :param few: the error text if ``numkeys`` is less than 1.
        :param many: the error text if fewer arguments follow.
        :param other: the error text if ``numkeys`` is no integer; by default ``few``.
        """
        count = integer(self.take(), other or few)
        if not 0 < count <= len(self):
            raise RedisError(few if count < 1 else many)
        return [self.key() for _ in range(count)]

    def multi_pop(self, ends: tuple[bytes, bytes]) -> tuple[list[str], bool, int]:
        """
        Consume ``numkeys key [key ...] end [COUNT count]``, as in LMPOP and ZMPOP.

        :returns: the keys, whether the end is the first of ``ends``, and the count.
        """
        keys = self.counted_keys(
            few="ERR numkeys should be greater than 0", many=SYNTAX
        )
        end, rest = self.take().upper() if self else b"", self.rest()
        if end not in ends:
            raise RedisError(SYNTAX)
        count, error = 1, "ERR count should be greater than 0"
        if len(rest) > 1 and rest[0].upper() == b"COUNT":
            count, rest = integer(rest[1], error), rest[2:]
        if rest or count < 1:
            raise RedisError(error if count < 1 else SYNTAX)
        return keys, end == ends[0], count

    def options(
        self,
        *groups: Mapping[bytes, int],
        unknown: str = SYNTAX,
        checks: Mapping[bytes, Callable[[bytes], object]] | None = None,
    ) -> dict[bytes, list[bytes]]:
        """
        Parse the remaining arguments as options, such as ``NX`` or ``EX 10``.

        If an option is repeated, its last occurrence wins.

        :param groups: sets of options that exclude each other.  Each maps its options
            to their numbers of arguments.
        :param unknown: the error text for any other word.  That word replaces ``{}`` in
            the text.
        :param checks: validate the arguments of some options, at each occurrence.
        :returns: the arguments of each option, by its name in upper case.
        """
        given: dict[bytes, list[bytes]] = {}
        while self:
            word = self.take()
            name = word.upper()
            group = next((group for group in groups if name in group), None)
            if group is None or group[name] > len(self):
                raise RedisError(unknown.format(quoted(word)))
            if any(other in given for other in group if other != name):
                raise RedisError(SYNTAX)
            given[name] = [self.take() for _ in range(group[name])]
            if checks and name in checks:
                checks[name](*given[name])
        return given


def database_of(raw: bytes) -> int:
    """Parse the number of a Redis database, as in SELECT; raise if out of range."""
    number = integer(raw)
    if not -(2**31) <= number < 2**31:
        raise RedisError(
            f"ERR value is out of range, value must between {-(2**31)} and {2**31 - 1}"
        )
    if not 0 <= number < DATABASES:
        raise RedisError("ERR DB index is out of range")
    return number


def integer(raw: bytes, error: str = NO_INTEGER) -> int:
    """Parse a signed 64-bit integer as Redis does: no plus, no leading zeros."""
    if _INTEGER_PATTERN.fullmatch(raw) and (len(raw) < 19 or int(raw) in INTEGERS):
        return int(raw)
    raise RedisError(error)


def not_negative(raw: bytes, error: str, *, malformed: str = NO_INTEGER) -> int:
    """Parse an integer; raise ``error`` if it is negative, ``malformed`` if invalid."""
    if (number := integer(raw, malformed)) < 0:
        raise RedisError(error)
    return number


def cursor_of(raw: bytes) -> int:
    """Parse a SCAN cursor; clients with signed integers send negative ones."""
    if not _CURSOR.fullmatch(raw) or abs(int(raw or 0)) >= 2**64:
        raise RedisError("ERR invalid cursor")
    return int(raw or 0) % 2**64


def scan_count(raw: bytes) -> int:
    """Parse the COUNT option of a SCAN command, which must be at least 1."""
    if (count := integer(raw)) < 1:
        raise RedisError(SYNTAX)
    return count


def quoted(raw: bytes) -> str:
    """Return a client's argument, shortened for quoting in an error message."""
    return raw[:128].decode(errors="replace")


def bad_subcommand(command: str, word: bytes) -> RedisError:
    """Return the error for an unknown subcommand, or for its wrong arguments."""
    why = "unknown subcommand or wrong number of arguments"
    return RedisError(f"ERR {why} for '{quoted(word)}'. Try {command} HELP.")


def see_help(name: str) -> RedisError:
    """Return the error for a wrong subcommand, in the form that names the command."""
    why = "unknown subcommand or wrong number of arguments"
    return RedisError(f"ERR {why} for '{name}'; see {name.upper()} HELP")


def wrong_count(name: str) -> RedisError:
    """Return the error for a command with too few or too many arguments."""
    return RedisError(f"ERR wrong number of arguments for '{name}' command")
