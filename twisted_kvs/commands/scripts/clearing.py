"""
Runs one part of a script that clears a queue which is too long for one step (R30).

Each *part* is an atomic run of the whole script, which sees only the first ``WINDOW``
elements of each list or sorted set that it goes through.  So it removes some jobs with
all their keys, as it would for a short queue, and workers and producers can run between
two parts.  The set of a cache tag counts as a queue of its entries.

Invariant: a part that has hidden elements writes only if it has done nothing but remove
what it saw.  So it does not matter how often the script runs.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, cast

from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.errors import BadRequest

WINDOW = 100
"""Libraries remove this many jobs in less than ``LONG_US``."""
WALKS = frozenset(b"LPOP RPOP LRANGE ZRANGE SSCAN".split())
"""The commands with which a script goes through a queue."""
REMOVALS = frozenset(
    b"LPOP RPOP LTRIM DEL UNLINK HDEL SREM ZREM ZREMRANGEBYRANK SUNIONSTORE".split()
)
"""The only writes of a script that clears."""
_UNREPEATABLE = frozenset(
    b"LPOP RPOP ZREMRANGEBYRANK SUNIONSTORE SELECT KEYS SCAN".split()
)
"""Pops with a count would remove more in each part.  The window cannot follow the
others."""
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
        self._read: set[bytes] = set()
        """The keys that the script has read whole, as far as it knows."""
        self._popped: dict[bytes, int] = {}
        self._emptied: set[bytes] = set()
        """The lists that the script has popped until it got nil."""
        self._inputs: set[bytes] = set()
        """The other keys that the script has used before it met a long queue."""
        self._shown, self._repeatable = 0, True

    def call(self, words: list[bytes]) -> Reply:
        """Run a command of the script."""
        match [words[0].upper(), *words[1:]]:
            case [b"LRANGE" | b"ZRANGE" as read, key, b"0", b"-1"]:
                self._read.add(key)
                self._hide(read, key, WINDOW)
                hidden = self._hidden[key].number if key in self._hidden else 0
                reply = self._run([read, key, b"0", b"%d" % (-1 - hidden)])
                self._shown += len(reply) if isinstance(reply, list) else 0
                return reply
            case [b"LPOP" | b"RPOP", key]:
                self._popped[key] = count = self._popped.get(key, 0) + 1
                reply = self._run(words) if count <= WINDOW else None
                self._shown += reply is not None
                if reply is None:
                    self._emptied.add(key)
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
                self._repeatable &= self._sets.keys().isdisjoint(keys)
                self._repeatable &= self._inputs.isdisjoint(set(keys) - self._read)
                return sum(map(self._delete, keys))
            case [b"LTRIM", key, *_]:
                self._repeatable &= key in self._read
            case [name, *_] if name in _UNREPEATABLE:
                self._repeatable = False
            case [_, key, *_] if not (self._hidden or self._sets):
                self._inputs.add(key)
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
            self._repeatable &= key not in self._sets
            self._sets[key] = members
        self._shown += len(members)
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

    def finish(self, result: Reply, *, only_removes: bool) -> bool:
        """
        Return whether the script must run again for elements that it has not seen.

        :raises BadRequest: if so, and all parts together may not act as one run.
        """
        if not (self._hidden or self._sets):
            return False
        if not (
            only_removes
            and self._repeatable
            and self._emptied == self._popped.keys()
            and result in (None, self._shown, [b"0", []])
            and all(map(self._is_emptied, self._sets))
            and all(map(self._has_cleared, self._hidden))
        ):
            raise BadRequest("the script does more than clear a queue")
        return True

    def _has_cleared(self, key: bytes) -> bool:
        """Whether a key has kept its hidden elements, and lost most of the others."""
        read, number, first = self._hidden[key]
        # Libraries spare some jobs, such as those of a schedule.
        is_short = not self._at(read, key, number + WINDOW // 2)
        return is_short and self._at(read, key, -number) == first
