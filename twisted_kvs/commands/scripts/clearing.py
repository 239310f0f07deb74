"""
Runs one part of a library's script that clears a queue too long for one step (R30).

Each *part* is an atomic run of the whole script, which sees only the first ``WINDOW``
elements of each list or sorted set that it goes through.  So it removes some jobs with
all their keys, as it would for a short queue, and workers and producers can run between
two parts.  The set of a cache tag counts as a queue of its entries.

Invariant: only ``CLEARING_SCRIPTS`` run in parts.  The commands of a script do not show
whether its parts add up to one run: it might count, or remove half of what it sees.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, cast

from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.errors import BadRequest

CLEARING_SCRIPTS = {
    b"b3ee5dcfdd9c987f22a7271c7eea4d326e2f58d6",  # RQ 3.1: Queue.empty
    b"2e3d2277043ce9692d0dd5e509ddb1ce487a617f",  # BullMQ for Python 3.4: Queue.drain
    b"43d401bd2bd0ad864c3ca221512cda1b6215ec23",  # Symfony 5.4: invalidateTags
}
"""The SHA-1 of each script that ``tests/apps/test_collections.py`` runs in parts.  None
of them takes a count."""
WINDOW = 100
"""Libraries remove this many jobs in less than ``LONG_US``."""
_LENGTHS = {b"LRANGE": b"LLEN", b"ZRANGE": b"ZCARD"}


class _Hidden(NamedTuple):
    """The last elements of a key, which the script has not seen."""

    read: bytes
    """The command that reads a range of the key."""
    number: int
    first: Reply


class Window:
    """Shortens the queues that a script sees, and checks what it does with them."""

    def __init__(self, run: Callable[[list[bytes]], Reply]) -> None:
        """:param run: runs a command of the script."""
        self._run = run
        self._hidden: dict[bytes, _Hidden] = {}
        self._sets: dict[bytes, list[bytes]] = {}
        """For each set with hidden members, those that the script has seen."""
        self._popped: dict[bytes, int] = {}

    def call(self, words: list[bytes]) -> Reply:
        """Run a command of the script."""
        match [words[0].upper(), *words[1:]]:
            case [b"LRANGE" | b"ZRANGE" as read, key, b"0", b"-1"]:
                self._hide(read, key, WINDOW)
                hidden = self._hidden[key].number if key in self._hidden else 0
                return self._run([read, key, b"0", b"%d" % (-1 - hidden)])
            case [b"LPOP" | b"RPOP", key]:
                self._popped[key] = count = self._popped.get(key, 0) + 1
                reply = self._run(words) if count <= WINDOW else None
                if reply is None:
                    self._hide(b"LRANGE", key, 0)
                return reply
            case [b"SSCAN", key, b"0", b"COUNT", count] if count.isdigit():
                return self._scan(key)
            case [b"SUNIONSTORE", target, key] if self._is_emptied(key):
                # Symfony moves aside the members that its script could not remove.
                self._run([b"DEL", target])
                return 0
            case [b"DEL" | b"UNLINK", key] if self._is_emptied(key):
                return 0
            case [b"DEL" | b"UNLINK", *keys] if keys and (self._hidden or self._sets):
                return sum(map(self._delete, keys))
        return self._run(words)

    def _scan(self, key: bytes) -> Reply:
        """Return the first members of a set as if they were all."""
        cursor, members = b"0", list[bytes]()
        while True:
            reply = self._run([b"SSCAN", key, cursor, b"COUNT", b"%d" % WINDOW])
            if not isinstance(reply, list):
                return reply
            cursor, members = cast("tuple[bytes, list[bytes]]", reply)
            if members or cursor == b"0":
                break
        if cursor != b"0":
            self._sets[key] = members
        return [b"0", [*members]]

    def _is_emptied(self, key: bytes) -> bool:
        """Whether a key is a set that has only hidden members left."""
        seen = self._sets.get(key, [])
        return bool(seen) and self._run([b"SMISMEMBER", key, *seen]) == [0] * len(seen)

    def _delete(self, key: bytes) -> bool:
        """Delete a key, but keep the elements that the script has not seen."""
        if key not in self._hidden:
            return self._run([b"DEL", key]) == 1
        read, number, _ = self._hidden[key]
        if read == b"LRANGE":
            self._run([b"LTRIM", key, b"%d" % -number, b"-1"])
        else:
            self._run([b"ZREMRANGEBYRANK", key, b"0", b"%d" % (-1 - number)])
        return True

    def _hide(self, read: bytes, key: bytes, shown: int) -> None:
        length = self._run([_LENGTHS[read], key])
        if isinstance(length, int) and length > shown and key not in self._hidden:
            number = length - shown
            self._hidden[key] = _Hidden(read, number, self._at(read, key, -number))

    def _at(self, read: bytes, key: bytes, index: int) -> Reply:
        return self._run([read, key, b"%d" % index, b"%d" % index])

    def finish(self, result: Reply) -> bool:
        """
        Return whether the script must run again for elements that it has not seen.

        :raises BadRequest: if so, and the next part would not get further.
        """
        if not (self._hidden or self._sets):
            return False
        if isinstance(result, RedisError):
            raise BadRequest(str(result).removeprefix("ERR "))
        if not (
            all(map(self._is_emptied, self._sets))
            and all(map(self._has_cleared, self._hidden))
        ):
            raise BadRequest("the script spares too many jobs of a long queue")
        return True

    def _has_cleared(self, key: bytes) -> bool:
        """Whether a key has kept its hidden elements, and lost most of the others."""
        read, number, first = self._hidden[key]
        # Libraries spare some jobs, such as those of a schedule.
        is_short = not self._at(read, key, number + WINDOW // 2)
        return is_short and self._at(read, key, -number) == first
