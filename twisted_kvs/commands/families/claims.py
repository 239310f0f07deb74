"""
The Redis commands for pending entries: XPENDING, XCLAIM and XAUTOCLAIM.

Rule: R50, consumer groups.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from itertools import islice, takewhile

from twisted_kvs.commands.args import SYNTAX, Args, integer, quoted
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import WORD_US
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.commands.sequences.consumer_group import ConsumerGroup, Pending
from twisted_kvs.commands.sequences.stream_ids import (
    Removals,
    id_at,
    id_text,
    parse_bound,
    parse_id,
)
from twisted_kvs.commands.sequences.tracks import Element
from twisted_kvs.core.keys.validation import stored_key

from .consumer_groups import COUNT_MAX, REPLY_BYTES_MAX, no_key_or_group, note_consumer
from .pops import NO_ARRAY
from .streams import STREAM, entries_of, entry_with_id

_ATTEMPTS = 10
"""As in Redis, XAUTOCLAIM looks at this many entries for each entry that it may
claim."""


def _group(
    keyspace: Keyspace, args: Args, names: list[bytes], *, to_edit: bool
) -> ConsumerGroup:
    key, name = names
    open_ = keyspace.edit_sequence if to_edit else keyspace.sequence
    group = ConsumerGroup.find(open_(stored_key(args.database, key), STREAM), name)
    if group is None:
        raise no_key_or_group(key, name)
    return group


def xpending(keyspace: Keyspace, args: Args) -> Reply:
    """XPENDING: summarize the pending entries of a group, or list some."""
    names, words = [args.take(), args.take()], args.rest()
    if not words:
        return _summary(_group(keyspace, args, names, to_edit=False))
    if not 3 <= len(words) <= 6:
        raise RedisError(SYNTAX)
    idle_ms, now_ms = 0, keyspace.wall_us // 1000
    if words[0].upper() == b"IDLE":
        idle_ms, words = integer(words[1]), words[2:]
        if len(words) < 3:
            raise RedisError(SYNTAX)
    count = max(integer(words[2]), 0)
    low, high = parse_bound(words[0], is_end=False), parse_bound(words[1], is_end=True)
    group = _group(keyspace, args, names, to_edit=False)
    pendings = group.pending(low, words[3] if len(words) > 3 else None)
    replies: list[Reply] = []
    for entry_id, pending in takewhile(lambda pair: pair[0] <= high, pendings):
        if len(replies) == count:
            break
        if (since_ms := max(now_ms - pending.delivered_ms, 0)) >= idle_ms:
            consumer, deliveries = pending.consumer, pending.deliveries
            replies.append([id_text(entry_id), consumer, since_ms, deliveries])
    return replies


def _summary(group: ConsumerGroup) -> Reply:
    if (first := next(group.pending(), None)) is None:
        return [0, None, None, NO_ARRAY]
    counts = group.count_pending()
    consumers: list[Reply] = [[name, b"%d" % n] for name, n in sorted(counts.items())]
    return [counts.total(), id_text(first[0]), id_text(group.last_pending()), consumers]


@dataclass
class _Claim:
    """What one XCLAIM or XAUTOCLAIM does to each entry."""

    keyspace: Keyspace
    args: Args
    consumer: bytes
    idle_ms: int
    delivered_ms: int
    only_ids: bool = False
    deliveries: int = -1
    """The new number of deliveries.  If this is negative, the old number grows by one,
    unless ``only_ids`` is set."""

    def is_idle(self, pending: Pending) -> bool:
        since_ms = self.keyspace.wall_us // 1000 - pending.delivered_ms
        return self.idle_ms <= 0 or since_ms >= self.idle_ms

    def drop(self, group: ConsumerGroup, entry_id: int) -> None:
        """Forget a pending entry that the stream no longer has."""
        self.keyspace.pops.check_may_pop()
        group.drop_pending(entry_id)

    def take(self, group: ConsumerGroup, entry: Element, pending: Pending) -> Reply:
        """Give an entry to the consumer, and return its part of the reply."""
        self.keyspace.pops.check_may_pop()
        note_consumer(self.keyspace, group, self.consumer, is_active=True)
        count = pending.deliveries + (not self.only_ids)
        count = min(count, 2**63 - 1) if self.deliveries < 0 else self.deliveries
        entry_id = id_at(entry.position)
        group.put_pending(entry_id, Pending(self.consumer, self.delivered_ms, count))
        return id_text(entry_id) if self.only_ids else entries_of(self.args, [entry])[0]


def xclaim(keyspace: Keyspace, args: Args) -> Reply:
    """XCLAIM: give pending entries to another consumer, and return them."""
    group = _group(keyspace, args, [args.take(), args.take()], to_edit=True)
    consumer, now_ms = args.take(), keyspace.wall_us // 1000
    idle_ms = integer(args.take(), "ERR Invalid min-idle-time argument for XCLAIM")
    claim = _Claim(keyspace, args, consumer, idle_ms, now_ms)
    words, ids = args.rest(), list[int]()
    with suppress(RedisError):
        ids.extend(map(parse_id, args.meter.charging(words, WORD_US)))
    is_forced, last = _claim_options(claim, args.of(args.name, words[len(ids) :]))
    if not 0 <= claim.delivered_ms <= now_ms:
        claim.delivered_ms = now_ms
    if last > id_at(group.cursor.last):
        keyspace.pops.check_may_pop()
        group.move(last, group.cursor.read)
    note_consumer(keyspace, group, consumer, is_active=False)
    claimed: list[Reply] = []
    for entry_id in ids:
        pending = group.find_pending(entry_id)
        if (entry := entry_with_id(args, group.stream, entry_id)) is None:
            if pending and not group.may_come(entry_id):
                claim.drop(group, entry_id)
        elif claim.is_idle(pending) if pending else is_forced:
            claimed.append(claim.take(group, entry, pending or Pending(b"", 0, 1)))
    return claimed


def _claim_options(claim: _Claim, args: Args) -> tuple[bool, int]:
    """Apply the options of XCLAIM to a claim; return FORCE and LASTID."""
    is_forced, last, now_ms = False, 0, claim.delivered_ms
    for word in args:
        name = word.upper()
        if name in {b"FORCE", b"JUSTID"}:
            is_forced |= name == b"FORCE"
            claim.only_ids |= name == b"JUSTID"
        elif name == b"LASTID" and args:
            last = parse_id(args.take())
        elif name in {b"IDLE", b"TIME", b"RETRYCOUNT"} and args:
            error = f"ERR Invalid {name.decode()} option argument for XCLAIM"
            number = integer(args.take(), error)
            if name == b"RETRYCOUNT":
                claim.deliveries = number
            else:
                claim.delivered_ms = number if name == b"TIME" else now_ms - number
        else:
            raise RedisError(f"ERR Unrecognized XCLAIM option '{quoted(word)}'")
    return is_forced, last


def _claim_count(raw: bytes) -> int:
    error = "ERR COUNT must be > 0"
    if not 0 < (count := integer(raw, error)) <= 2**63 // 16:
        raise RedisError(error)
    return count


def xautoclaim(keyspace: Keyspace, args: Args) -> Reply:
    """XAUTOCLAIM: claim idle entries from an id on; also return the next cursor."""
    names, consumer = [args.take(), args.take()], args.take()
    idle_ms = integer(args.take(), "ERR Invalid min-idle-time argument for XAUTOCLAIM")
    first = parse_bound(args.take(), is_end=False)
    given = args.options({b"COUNT": 1}, {b"JUSTID": 0}, checks={b"COUNT": _claim_count})
    count = min(_claim_count(*given.get(b"COUNT", [b"100"])), COUNT_MAX // _ATTEMPTS)
    group = _group(keyspace, args, names, to_edit=True)
    now_ms = keyspace.wall_us // 1000
    claim = _Claim(keyspace, args, consumer, idle_ms, now_ms, b"JUSTID" in given)
    note_consumer(keyspace, group, consumer, is_active=False)
    oldest = next(group.stream.walk(), None)
    # From this id on, no pending entry was removed from the stream.  So the loop reads
    # only the idle entries there.
    complete_from = oldest and max(
        id_at(oldest.position), Removals.of(group.stream).greatest_id + 1
    )
    claimed, deleted, pendings = list[Reply](), list[Reply](), group.pending(first)
    for entry_id, pending in islice(pendings, count * _ATTEMPTS):
        is_idle = claim.is_idle(pending)
        if is_idle or not complete_from or entry_id < complete_from:
            entry = entry_with_id(args, group.stream, entry_id)
            if entry is None and not group.may_come(entry_id):
                claim.drop(group, entry_id)
                deleted.append(id_text(entry_id))
            elif entry is not None and is_idle:
                claimed.append(claim.take(group, entry, pending))
        is_long = args.meter.copied_bytes >= REPLY_BYTES_MAX
        if is_long or len(claimed) + len(deleted) == count:
            break
    return [id_text(next(pendings, (0,))[0]), claimed, deleted]
