"""The Redis commands for the metadata of a stream: XINFO and XSETID."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from twisted_kvs.commands.args import (
    Args,
    bad_subcommand,
    integer,
    not_negative,
    quoted,
    wrong_count,
)
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import OK, RedisError, Reply, Status
from twisted_kvs.commands.sequences.consumer_group import ConsumerGroup
from twisted_kvs.commands.sequences.sequence import SequenceReader
from twisted_kvs.commands.sequences.stream_ids import (
    Removals,
    entries_added,
    id_at,
    id_text,
    last_id,
    parse_id,
)
from twisted_kvs.core.keys.validation import stored_key

from .consumer_groups import missing_group_error
from .streams import STREAM, entries_of

_ARITIES = {b"STREAM": 1, b"GROUPS": 1, b"CONSUMERS": 2, b"HELP": 0}
_HELP = (
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "GROUPS <key>",
    "STREAM <key> [FULL [COUNT <count>]]",
)
_NO_KEY = "ERR no such key"


def check_xinfo(word: bytes, words: Sequence[bytes]) -> None:
    """Refuse an unknown subcommand, or a wrong number of its arguments."""
    action = word.upper()
    if action not in _ARITIES:
        raise RedisError(f"ERR unknown subcommand '{quoted(word)}'. Try XINFO HELP.")
    if len(words) != _ARITIES[action] and not (action == b"STREAM" and words):
        raise wrong_count(f"xinfo|{action.decode().lower()}")


def xinfo(keyspace: Keyspace, args: Args) -> Reply:
    """XINFO: describe a stream, its consumer groups, or the consumers of a group."""
    word = args.take()
    action, words = word.upper(), args.rest()
    check_xinfo(word, words)
    if action == b"HELP":
        return [Status(line) for line in _HELP]
    stream = keyspace.sequence(stored_key(args.database, words[0]), STREAM)
    if not stream.items:
        raise RedisError(_NO_KEY)
    if action == b"GROUPS":
        return [*map(describe_group, ConsumerGroup.all_of(stream))]
    if action == b"STREAM":
        return _describe_stream(args, stream, word, words[1:])
    if (group := ConsumerGroup.find(stream, words[1])) is None:
        raise missing_group_error(*words)
    counts, now_ms = group.count_pending(), keyspace.wall_us // 1000
    return [
        {
            b"name": one.name,
            b"pending": counts[one.name],
            b"idle": max(now_ms - one.seen_ms, 0),
            b"inactive": -1 if one.active_ms < 0 else max(now_ms - one.active_ms, 0),
        }
        for one in group.consumers()
    ]


def _progress(group: ConsumerGroup) -> dict[bytes, Reply]:
    return {
        b"last-delivered-id": id_text(id_at(group.cursor.last)),
        b"entries-read": group.cursor.read,
        b"lag": group.lag(),
    }


def describe_group(group: ConsumerGroup) -> dict[bytes, Reply]:
    """Return what XINFO GROUPS says of a group."""
    return {
        b"name": group.cursor.name,
        b"consumers": len(group.consumers()),
        b"pending": group.count_pending().total(),
        **_progress(group),
    }


def _describe_stream(
    args: Args, stream: SequenceReader, word: bytes, options: list[bytes]
) -> Reply:
    names = [one.upper() for one in options[:2]]
    if (len(options), names) not in [(0, []), (1, [b"FULL"]), (3, [b"FULL", b"COUNT"])]:
        raise bad_subcommand("XINFO", word)
    ends = [next(stream.walk(reverse=reverse), None) for reverse in (False, True)]
    reply: dict[bytes, Reply] = {
        b"length": len(stream),
        b"radix-tree-keys": min(len(stream), 1),
        b"radix-tree-nodes": min(len(stream), 1) + 1,
        b"last-generated-id": id_text(last_id(stream)),
        b"max-deleted-entry-id": id_text(Removals.of(stream).greatest_id),
        b"entries-added": entries_added(stream),
        b"recorded-first-entry-id": id_text(id_at(ends[0].position) if ends[0] else 0),
    }
    groups = ConsumerGroup.all_of(stream)
    if not options:
        first, last = [entries_of(args, [one])[0] if one else None for one in ends]
        reply[b"groups"] = len(groups)
        return reply | {b"first-entry": first, b"last-entry": last}
    given = integer(options[2]) if len(options) == 3 else -1
    count = 10 if given < 0 else given or None
    reply[b"entries"] = entries_of(args, islice(stream.walk(), count))
    return reply | {b"groups": [_describe_fully(group, count) for group in groups]}


def _describe_fully(group: ConsumerGroup, count: int | None) -> Reply:
    counts = group.count_pending()
    consumers: list[Reply] = [
        {
            b"name": consumer.name,
            b"seen-time": consumer.seen_ms,
            b"active-time": consumer.active_ms,
            b"pel-count": counts[consumer.name],
            b"pending": [
                [id_text(entry_id), entry.delivered_ms, entry.deliveries]
                for entry_id, entry in islice(
                    group.pending(0, consumer.name) if counts[consumer.name] else (),
                    count,
                )
            ],
        }
        for consumer in group.consumers()
    ]
    return {
        b"name": group.cursor.name,
        **_progress(group),
        b"pel-count": counts.total(),
        b"pending": [
            [id_text(entry_id), entry.consumer, entry.delivered_ms, entry.deliveries]
            for entry_id, entry in islice(group.pending(), count)
        ],
        b"consumers": consumers,
    }


def _added(raw: bytes) -> int:
    return not_negative(raw, "ERR entries_added must be positive")


def xsetid(keyspace: Keyspace, args: Args) -> Reply:
    """XSETID: set the last id of a stream, and the removals that XINFO reports."""
    key, last = args.key(), parse_id(args.take())
    checks = {b"ENTRIESADDED": _added, b"MAXDELETEDID": parse_id}
    given = args.options({b"ENTRIESADDED": 1}, {b"MAXDELETEDID": 1}, checks=checks)
    smaller = "ERR The ID specified in XSETID is smaller than"
    if last < (deleted := parse_id(given.get(b"MAXDELETEDID", [b"0"])[0])):
        raise RedisError(f"{smaller} the provided max_deleted_entry_id")
    stream = keyspace.edit_sequence(key, STREAM)
    if not stream.items:
        raise RedisError(_NO_KEY)
    removals, top = Removals.of(stream), next(stream.walk(reverse=True), None)
    if last < removals.greatest_id:
        raise RedisError(f"{smaller} current max_deleted_entry_id")
    if top is not None and last < id_at(top.position):
        raise RedisError(f"{smaller} the target stream top item")
    total = removals.total
    if b"ENTRIESADDED" in given:
        total = _added(*given[b"ENTRIESADDED"]) - len(stream)
    if total < 0:
        raise RedisError(
            "ERR The entries_added specified in XSETID is smaller than the target "
            "stream length"
        )
    is_lowered = last < last_id(stream)
    Removals(total, deleted or removals.greatest_id).store(stream, last)
    for group in ConsumerGroup.all_of(stream) if is_lowered else ():
        # Set the cursor anew.  Otherwise the consumer group would treat new entries
        # below its id as late elements of a merge.
        if (delivered := id_at(group.cursor.last)) > last:
            keyspace.pops.check_may_pop()
            group.move(delivered, group.cursor.read)
    keyspace.notify(key, "xsetid")
    return OK
