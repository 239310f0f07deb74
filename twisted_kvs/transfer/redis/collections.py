"""
Reads a large hash, set or sorted set of a running Redis by HSCAN, SSCAN or ZSCAN.

A scan returns each item that exists during the whole scan.  It may repeat an item,
which does no harm.
"""

from __future__ import annotations

from collections.abc import Iterator

from twisted_kvs.commands.collection_chunks import CHUNK_BYTES, CollectionChunk
from twisted_kvs.commands.families.field_expiry import LATEST_MS
from twisted_kvs.commands.list_chunks import ELEMENTS_MAX
from twisted_kvs.core.crdt.contents import Expiries, Items, ValueKind
from twisted_kvs.core.crdt.draft import BYTES_MAX
from twisted_kvs.core.crdt.numbers import spell_score
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.pages.paths import path_of
from twisted_kvs.transfer.redis_connection import REPLY_BYTES_MAX, Ask, Refusal, Words

from .sequences import FIRST_COUNT

SORTED_ITEMS, SORTED_BYTES = 200_000, 16 * 2**20
"""How many items, or bytes, are sorted at a time.  A node stores a large collection in
pages, and the items are sorted by page.  In Redis's order, each item would make the
node write another page."""
_SCANS = {ValueKind.HASH: b"HSCAN", ValueKind.SET: b"SSCAN", ValueKind.ZSET: b"ZSCAN"}
GONE = -2
"""The reply of ``PTTL`` or ``HPEXPIRETIME`` for a key or field without a value."""


def items_of(kind: ValueKind, words: list[bytes]) -> Items:
    """
    Convert a Redis reply to items; it has members, or alternating names and contents.
    """
    if kind is ValueKind.SET:
        return dict.fromkeys(words, b"")
    contents = words[1::2]
    if kind is ValueKind.ZSET:
        # Add 0.0 to turn -0 into 0, as a node does.
        contents = [spell_score(float(score) + 0.0) for score in contents]
    return dict(zip(words[::2], contents, strict=True))


def expiry_query(name: bytes, fields: Items) -> Words:
    """Return the command that reads when some fields of a hash expire."""
    return [b"HPEXPIRETIME", name, b"FIELDS", b"%d" % len(fields), *fields]


EXPIRY_PROBE = expiry_query(b"kvs", {b"kvs": b""})
"""A server without TTLs of fields refuses this command."""


def with_expiries(fields: Items, reply: list[int]) -> CollectionChunk:
    """
    Return fields with their expiry times, given the reply to ``expiry_query``.  Drop
    the fields that have gone meanwhile.
    """
    times = dict(zip(fields, reply, strict=True))
    return CollectionChunk(
        ValueKind.HASH,
        {name: content for name, content in fields.items() if times[name] != GONE},
        expiries={n: 1000 * min(ms, LATEST_MS) for n, ms in times.items() if ms >= 0},
    )


class SourceCollection:
    """One hash, set or sorted set of the Redis from which keys are imported."""

    def __init__(
        self, ask: Ask, name: bytes, kind: ValueKind, *, field_ttls: bool = False
    ) -> None:
        """
        :param ask: pipelines commands, and yields their replies.
        :param field_ttls: whether to read the TTLs of a hash's fields.
        """
        self._ask, self._name, self._kind = ask, name, kind
        self._reads_ttls = field_ttls
        self.flaws: dict[str, None] = {}
        """Why the copy is not exact; final when ``parts`` is exhausted."""

    def parts(self) -> Iterator[CollectionChunk]:
        """
        Yield the items in chunks; the field ``after`` is 0 only in the last chunk.
        """
        part, size = CollectionChunk(self._kind, {}, expiries={}), 0
        for items, expiries in self._sort_batches():
            for name in sorted(items, key=path_of):
                if len(part.items) == ELEMENTS_MAX or size >= CHUNK_BYTES:
                    yield part._replace(after=1)
                    part, size = CollectionChunk(self._kind, {}, part.end, 0, {}), 0
                part.items[name] = content = items[name]
                # A scan may repeat a field, which may have lost its TTL meanwhile.
                part.expiries.pop(name, None)
                if expiries[name]:
                    part.expiries[name] = expiries[name]
                size += len(name) + len(content)
        if part.items:
            yield part

    def _sort_batches(self) -> Iterator[tuple[Items, Expiries]]:
        """
        Yield the items in batches to sort, with the expiry time of each item or 0.
        """
        batch: Items = {}
        size, expiries = 0, dict[bytes, int]()
        for scanned in self._scan_replies():
            for name, content in scanned.items.items():
                if len(name) + len(content) > BYTES_MAX:
                    self.flaws[f"a field or member is above {BYTES_MAX} bytes"] = None
                    continue
                batch[name], expiries[name] = content, scanned.expiries.get(name, 0)
                size += len(name) + len(content)
            if len(batch) >= SORTED_ITEMS or size >= SORTED_BYTES:
                yield batch, expiries
                batch, size, expiries = {}, 0, {}
        yield batch, expiries

    def _scan_replies(self) -> Iterator[CollectionChunk]:
        cursor, count = b"0", FIRST_COUNT
        while True:
            scan = [_SCANS[self._kind], self._name, cursor, b"COUNT", b"%d" % count]
            [reply] = self._ask([scan])
            if isinstance(reply, Refusal):
                self.flaws[reply.message] = None
                return
            if isinstance(reply, TooLarge):
                if count == 1:
                    why = f"the copy ends before items above {REPLY_BYTES_MAX} bytes"
                    self.flaws[why] = None
                    return
                count = max(count // 10, 1)
                continue
            cursor, words = reply
            if (items := items_of(self._kind, words)) and self._reads_ttls:
                [reply] = self._ask([expiry_query(self._name, items)])
                if not isinstance(reply, list):
                    self.flaws[getattr(reply, "message", str(reply))] = None
                    return
                yield with_expiries(items, reply)
            else:
                yield CollectionChunk(self._kind, items)
            if cursor == b"0":
                return
            size = 1 + sum(map(len, words))
            count = min(1 + max(len(items), 1) * CHUNK_BYTES // size, ELEMENTS_MAX)
