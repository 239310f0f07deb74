"""
Reads the consumer groups of a stream chunk by chunk, for a backup or a live copy.

Workers go on while a live copy runs.  If it read a group's pending entries before the
group's last delivered id, an entry that is delivered in between would be neither
pending nor undelivered in the copy.

So the copy reads the entries first, then the last delivered id of a group, then its
pending entries.  An entry only moves from undelivered to pending to acknowledged, so in
this order the copy has each entry in its current state, or in an earlier state.

Rule: R50, consumer groups.
"""

from __future__ import annotations

from itertools import islice, takewhile

from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.crdt.sequences.consumer_groups import hash_of

from .consumer_group import ConsumerGroup
from .copies import PART_MAX
from .sequence import SequenceReader
from .stream_ids import ID_BYTES, id_at, id_text, last_id, parse_id

_CONSUMERS, _PENDING = b"c", b"p"
"""The first byte of a bookmark within a consumer group.  The hash of a consumer's name
follows, or the id of a pending entry."""


def read_group_chunk(stream: SequenceReader, cursor: bytes) -> Reply:
    """
    Return the next cursor and a chunk of a consumer group, empty after the last group.

    :param cursor: at first the last id of the copied entries.  Later cursors add the
        name of a consumer group and a bookmark within it.
    """
    text, *fields = cursor.split(b":")
    end = parse_id(text)
    try:
        name, bookmark = [bytes.fromhex(one.decode()) for one in fields or (b"", b"")]
    except ValueError:
        raise RedisError("ERR invalid cursor") from None
    groups = [one for one in ConsumerGroup.all_of(stream) if one.cursor.name >= name]
    if not groups:
        return [b"0", []]
    bookmark = bookmark if groups[0].cursor.name == name else b""
    chunk, bookmark = _chunk_at(groups[0], end, bookmark)
    if not (unread := groups if bookmark else groups[1:]):
        return [b"0", chunk]
    fields = [one.hex().encode() for one in (unread[0].cursor.name, bookmark)]
    return [b":".join([text, *fields]), chunk]


def _chunk_at(group: ConsumerGroup, end: int, bookmark: bytes) -> tuple[Reply, bytes]:
    """Return the chunk at a bookmark, and the next bookmark, empty at the end."""
    consumers, pending, first = [], [], id_at(bookmark[1:])
    if bookmark[:1] != _PENDING:
        consumers = [*islice(group.consumers_from(bookmark[1:]), PART_MAX + 1)]
        first = 0
    if len(consumers) > PART_MAX:
        bookmark = _CONSUMERS + hash_of(consumers.pop().name)
    else:
        # Stop at ``end``: the copy lacks later entries, which would prolong the walk.
        copied = takewhile(lambda pair: pair[0] <= end, group.pending(first))
        pending, bookmark = [*islice(copied, PART_MAX + 1)], b""
        if len(pending) > PART_MAX:
            bookmark = _PENDING + pending.pop()[0].to_bytes(ID_BYTES)
    last = group.resumes_after()
    if end < last <= last_id(group.stream):
        last = end  # Go back: the copy may give the later ids to other entries.
    return {
        b"name": group.cursor.name,
        b"last_delivered_id": id_text(last),
        b"entries_read": group.cursor.read,
        b"consumers": [[one.name, one.seen_ms, one.active_ms] for one in consumers],
        b"pending": [
            [id_text(entry_id), one.consumer, one.delivered_ms, one.deliveries]
            for entry_id, one in pending
        ],
    }, bookmark
