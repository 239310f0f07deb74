"""
The Redis commands that make consumer groups and read through them: XGROUP, XREADGROUP
and XACK.

Any command that changes which consumer gets an entry is treated like a pop: only the
primary of the cluster runs it, or two sites would deliver the same entry.  If the
command changes nothing, the primary of the client's site answers it.

Rules: R43, pops; R50, consumer groups.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, islice

from twisted_kvs.commands.args import Args, bad_subcommand, quoted, wrong_count
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.keyspace.receipts import Receipt
from twisted_kvs.commands.node_state.waiting import WouldBlock
from twisted_kvs.commands.replies import OK, RedisError, Reply, Shape, Shaped, Status
from twisted_kvs.commands.sequences.consumer_group import (
    Consumer,
    ConsumerGroup,
    Pending,
)
from twisted_kvs.commands.sequences.stream_ids import (
    ID_MAX,
    Removals,
    id_at,
    id_text,
    last_id,
    parse_id,
)
from twisted_kvs.core.keys.validation import stored_key

from .pops import NO_ARRAY
from .streams import STREAM, entries_of, entry_with_id, read_options

COUNT_DEFAULT, COUNT_MAX, REPLY_BYTES_MAX = 1000, 5000, 8 * 2**20
"""XREADGROUP returns up to ``COUNT_DEFAULT`` entries of a stream if COUNT is absent.  A
read or claim returns at most ``COUNT_MAX``, and ends once its entries have
``REPLY_BYTES_MAX`` bytes."""
ACTIVE_MS, SEEN_MS = 1000, 10_000
"""The least time between two updates of a consumer's timestamps: ``ACTIVE_MS`` if it
has got entries, ``SEEN_MS`` if not."""
_ARITIES = {
    b"CREATE": range(3, 7),
    b"SETID": range(3, 6),
    b"DESTROY": range(2, 3),
    b"CREATECONSUMER": range(3, 4),
    b"DELCONSUMER": range(3, 4),
    b"HELP": range(1),
}
_HELP = (
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD <n>]",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "DELCONSUMER <key> <groupname> <consumer>",
    "DESTROY <key> <groupname>",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD <n>]",
)


def no_key_or_group(key: bytes, name: bytes, where: str = "") -> RedisError:
    """Return the error for a missing stream or group."""
    return RedisError(
        f"NOGROUP No such key '{quoted(key)}' or consumer group '{quoted(name)}'{where}"
    )


def missing_group_error(key: bytes, name: bytes) -> RedisError:
    """Return the error for a missing group of a stream that exists."""
    return RedisError(
        f"NOGROUP No such consumer group '{quoted(name)}' for key name '{quoted(key)}'"
    )


def note_consumer(
    keyspace: Keyspace, group: ConsumerGroup, name: bytes, *, is_active: bool
) -> None:
    """Create a consumer if it is new, and record that it has asked for entries."""
    consumer, now_ms = group.find_consumer(name), keyspace.wall_us // 1000
    if consumer is None:
        keyspace.pops.check_may_pop()
        group.add_consumer(Consumer(name, now_ms, now_ms if is_active else -1))
        keyspace.notify(group.stream.key, "xgroup-createconsumer")
    elif (
        abs(now_ms - consumer.active_ms) >= ACTIVE_MS
        if is_active
        else abs(now_ms - consumer.seen_ms) >= SEEN_MS
    ):
        keyspace.pops.check_may_pop()
        consumer.seen_ms = now_ms
        if is_active:
            consumer.active_ms = now_ms
        group.put_consumer(consumer)


def check_xgroup(word: bytes, words: Sequence[bytes]) -> None:
    """Refuse an unknown subcommand, or a wrong number of its arguments."""
    action = word.upper()
    if action not in _ARITIES:
        raise RedisError(f"ERR unknown subcommand '{quoted(word)}'. Try XGROUP HELP.")
    arity = _ARITIES[action]
    if len(words) < arity.start or (len(arity) == 1 and len(words) not in arity):
        raise wrong_count(f"xgroup|{action.decode().lower()}")


def xgroup(keyspace: Keyspace, args: Args) -> Reply:
    """XGROUP: create, move or remove a consumer group, or one of its consumers."""
    verb = args.take()
    action, words = verb.upper(), args.rest()
    check_xgroup(verb, words)
    if action == b"HELP":
        return [Status(line) for line in _HELP]
    key, name, *operands = words
    options = operands[1:] if len(_ARITIES[action]) > 1 else []
    mkstream, entries_read = _options(verb, args.of(args.name, options))
    stream = keyspace.edit_sequence(stored_key(args.database, key), STREAM)
    if not (stream.items or mkstream):
        raise RedisError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE "
            "you may want to use the MKSTREAM option to create an empty stream "
            "automatically."
        )
    group = ConsumerGroup.find(stream, name)
    if action == b"CREATE":
        last = last_id(stream) if operands[0] == b"$" else parse_id(operands[0])
        if group is not None:
            raise RedisError("BUSYGROUP Consumer Group name already exists")
        keyspace.pops.check_may_pop()
        if not stream.items:
            Removals().store(stream, 0)
        ConsumerGroup.create(stream, name, last, entries_read)
        keyspace.notify(stream.key, "xgroup-create")
        return OK
    if group is None:
        if action == b"DESTROY":
            return 0
        raise missing_group_error(key, name)
    keyspace.pops.check_may_pop()
    return _run_subcommand(keyspace, group, action, operands, entries_read)


def _options(word: bytes, args: Args) -> tuple[bool, int | None]:
    """Parse MKSTREAM and ENTRIESREAD."""
    mkstream, entries_read = False, -1
    for name in map(bytes.upper, args):
        if name == b"MKSTREAM" and word.upper() == b"CREATE":
            mkstream = True
        elif name == b"ENTRIESREAD" and args:
            if (entries_read := args.integer()) < -1:
                raise RedisError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise bad_subcommand("XGROUP", word)
    return mkstream, None if entries_read < 0 else entries_read


def _run_subcommand(
    keyspace: Keyspace,
    group: ConsumerGroup,
    action: bytes,
    operands: list[bytes],
    entries_read: int | None,
) -> Reply:
    key = group.stream.key
    if action == b"SETID":
        aliases = {b"$": last_id(group.stream), b"-": 0, b"+": ID_MAX}
        raw = operands[0]
        group.move(aliases[raw] if raw in aliases else parse_id(raw), entries_read)
        keyspace.notify(key, "xgroup-setid")
        return OK
    if action == b"DESTROY":
        group.destroy()
        keyspace.notify(key, "xgroup-destroy")
        return 1
    exists = group.find_consumer(operands[0]) is not None
    if action == b"DELCONSUMER":
        pending_count = group.drop_consumer(operands[0])
        if exists:
            keyspace.notify(key, "xgroup-delconsumer")
        return pending_count
    if exists:
        return 0
    note_consumer(keyspace, group, operands[0], is_active=False)
    return 1


def xreadgroup_timeout(words: list[bytes]) -> float | None:
    """Return how many seconds XREADGROUP may wait; None without its option BLOCK."""
    return read_options(words, grouped=True).timeout_s


def xreadgroup(keyspace: Keyspace, args: Args) -> Reply:
    """XREADGROUP: give a consumer new entries, or its pending entries."""
    words = args.rest()
    options = read_options(words, grouped=True)
    assert options.group is not None
    (name, consumer), keys = options.group, options.keys(words)
    stored_keys, starts = [], []
    for key, raw in zip(keys, words[-len(keys) :], strict=True):
        stream = keyspace.edit_sequence(stored_key(args.database, key), STREAM)
        if (group := ConsumerGroup.find(stream, name)) is None:
            raise no_key_or_group(key, name, " in XREADGROUP with GROUP option")
        stored_keys.append(stream.key)
        starts.append(_start(raw))
    replies: list[Reply] = []
    count = min(options.count or COUNT_DEFAULT, COUNT_MAX)
    for key, stored, start in zip(keys, stored_keys, starts, strict=True):
        if len(keys) > 1:
            # Open the group again: if the stream is named twice, it has changed.
            group = ConsumerGroup.find(keyspace.edit_sequence(stored, STREAM), name)
        assert group is not None
        if start is not None:
            entries = _deliver_again(keyspace, args, group, consumer, (start, count))
            replies += key, entries
        elif entries := _deliver(
            keyspace, args, group, consumer, (options.acks, count)
        ):
            replies += key, entries
    if not replies and keyspace.wait is not None:
        raise WouldBlock(stored_keys, group=name)
    return Shaped(Shape.STREAMS, replies) if replies else NO_ARRAY


def _start(raw: bytes) -> int | None:
    """Parse the id after which pending entries are read; None means new entries."""
    if raw == b"$":
        raise RedisError(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to "
            "read the history of this consumer by specifying a proper ID, or use the > "
            "ID to get new messages. The $ ID would just return an empty result set."
        )
    return None if raw == b">" else parse_id(raw)


def _deliver(
    keyspace: Keyspace,
    args: Args,
    group: ConsumerGroup,
    consumer: bytes,
    acks_and_count: tuple[bool, int],
) -> list[Reply]:
    """
    Give a consumer the entries that its group has yet to deliver.

    :param acks_and_count: whether the entries become pending, and how many at most.
    """
    (acks, count), entries, size = acks_and_count, [], 0
    put_back = list(islice(group.returned(), count))
    for entry in islice(chain(put_back, group.undelivered()), count):
        entries.append(entry)
        if (size := size + len(entry.content)) >= REPLY_BYTES_MAX:
            break
    note_consumer(keyspace, group, consumer, is_active=bool(entries))
    if not entries:
        return []
    keyspace.pops.check_may_pop()
    if new := entries[len(put_back) :]:
        group.advance(new)
    ids = [id_at(entry.position) for entry in entries]
    if acks:
        for entry_id in ids:
            group.put_pending(entry_id, Pending(consumer, keyspace.wall_us // 1000, 1))
        key, names = group.stream.key, (group.cursor.name, consumer)
        receipt = Receipt([*map(id_text, ids)], group=names)
        keyspace.pops.keep_receipt(key, keyspace.draft(key, STREAM), receipt)
    else:
        for entry_id in ids[: len(put_back)]:
            group.drop_pending(entry_id)
    return entries_of(args, entries)


def _deliver_again(
    keyspace: Keyspace,
    args: Args,
    group: ConsumerGroup,
    consumer: bytes,
    start_and_count: tuple[int, int],
) -> list[Reply]:
    """
    Give a consumer its own pending entries again.

    :param start_and_count: the id after which to begin, and how many at most.
    """
    (start, count), replies = start_and_count, list[Reply]()
    note_consumer(keyspace, group, consumer, is_active=False)
    consumer_pending = group.pending(start + 1, consumer) if start < ID_MAX else ()
    for entry_id, pending in list(islice(consumer_pending, count)):
        if args.meter.copied_bytes >= REPLY_BYTES_MAX and replies:
            break
        if (entry := entry_with_id(args, group.stream, entry_id)) is None:
            # Show a missing entry as deleted only if it cannot still arrive, because
            # clients acknowledge deleted entries.
            if not group.may_come(entry_id):
                replies.append([id_text(entry_id), NO_ARRAY])
            continue
        keyspace.pops.check_may_pop()
        redelivery = Pending(consumer, keyspace.wall_us // 1000, pending.deliveries + 1)
        group.put_pending(entry_id, redelivery)
        replies += entries_of(args, [entry])
    return replies


def xack(keyspace: Keyspace, args: Args) -> Reply:
    """XACK: end the pending state of entries, and return how many were pending."""
    group = ConsumerGroup.find(keyspace.edit_sequence(args.key(), STREAM), args.take())
    if group is None:
        return 0
    ids = list(map(parse_id, args))
    if any(map(group.is_in_row, args.meter.each(ids))):
        # Run at the cluster's primary: this changes ``Consumer.in_rows``, which does
        # not merge.
        keyspace.pops.check_may_pop()
    return sum(map(group.drop_pending, args.meter.each(ids)))
