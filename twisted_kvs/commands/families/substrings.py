"""
The Redis commands that read or change a part of a string.

A change writes the whole value, so concurrent changes do not merge: one of them wins.
"""

from __future__ import annotations

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.node_state.step_context import KeyValue
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.changed_string import (
    CONVERTED_PER_US,
    COPIED_PER_US,
    ChangedString,
)
from twisted_kvs.core.values import VALUE_BYTES_MAX, check_size, content_view, is_binary

_EMPTY = KeyValue(b'""')


class StringParts:
    """The string of a key, opened to read parts of it, or to change it once."""

    def __init__(self, keyspace: Keyspace, key: str) -> None:
        """:raises RedisError: if the key has a value of another type."""
        stored = keyspace.changed_string(key) or keyspace.get(key)
        self._keyspace, self._key, self._stored = keyspace, key, stored or _EMPTY
        self.exists = stored is not None
        self.content: memoryview | ChangedString
        """The bytes of the string; empty if the key has no value."""
        if isinstance(self._stored, ChangedString):
            self.content = self._stored
            return
        if not is_binary(self._stored.value):
            keyspace.meter.charge(len(self._stored.value) // CONVERTED_PER_US)
        self.content = content_view(self._stored.value)

    def write(self, offset: int, part: bytes | bytearray, bytes_max: int) -> int:
        """
        Overwrite or extend the string, with zeros up to ``offset``; return its length.

        The key keeps its TTL, and a binary value its media type.

        :raises TooLarge: if the string would grow beyond ``bytes_max``.
        """
        old, end, meter = self.content, offset + len(part), self._keyspace.meter
        check_size(end, max(min(bytes_max, VALUE_BYTES_MAX), length := len(old)))
        meter.charge(len(part) // COPIED_PER_US)
        meter.charge_bytes(max(end - length, 0))
        if isinstance(old, memoryview):
            value = self._stored.value
            prefix = value[: len(value) - length] if is_binary(value) else b""
            old = ChangedString.of(prefix, old, self._stored.expires)
            meter.charge(old.encoding_us)  # The request encodes it when it ends.
        new = old.with_part(offset, part)
        self._keyspace.put_changed(self._key, new, exists=self.exists)
        return max(end, length)

    def notify(self, event: str) -> None:
        """Name the keyspace event of the command."""
        self._keyspace.notify(self._key, event)


def span(first: int, last: int, length: int) -> range:
    """
    Return the offsets from ``first`` to ``last``; negative ones count from the end.
    """
    first, last = (max(at + length, 0) if at < 0 else at for at in (first, last))
    return range(first, min(last + 1, length))


def strlen(keyspace: Keyspace, args: Args) -> Reply:
    """STRLEN: return the length of a string value."""
    length = keyspace.unread_length(key := args.key())
    return len(StringParts(keyspace, key).content) if length is None else length


def getrange(keyspace: Keyspace, args: Args) -> Reply:
    """GETRANGE, SUBSTR: return a substring; negative offsets count from the end."""
    key, first, last = args.key(), args.integer(), args.integer()
    content = StringParts(keyspace, key).content
    if last < first < 0:
        return b""
    offsets = span(first, last, len(content))
    args.meter.charge_bytes(len(offsets))
    return bytes(content[offsets.start : offsets.stop])


def append(keyspace: Keyspace, args: Args) -> Reply:
    """APPEND: add bytes to the end of a string, and return its length."""
    string, part = StringParts(keyspace, args.key()), args.take()
    if string.exists and not part:
        # Write nothing.  Spring Session sends this, and a write could undo a concurrent
        # logout.
        length = len(string.content)
    else:
        length = string.write(len(string.content), part, args.value_bytes_max)
    string.notify("append")
    return length


def setrange(keyspace: Keyspace, args: Args) -> Reply:
    """SETRANGE: overwrite a string from an offset on, and return its length."""
    key, offset, part = args.key(), args.integer(), args.take()
    if offset < 0:
        raise RedisError("ERR offset is out of range")
    string = StringParts(keyspace, key)
    if not part:
        return len(string.content)
    length = string.write(offset, part, args.value_bytes_max)
    string.notify("setrange")
    return length
