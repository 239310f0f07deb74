"""
The client's calls for CRDTs, without I/O.

Invariant: a change is sent to a second node only if the first has certainly not
executed it.  The other side of a partition does not know the ``Idempotency-Key``, so it
would apply the change again.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TypeAlias, cast

from twisted_kvs.client.arguments import (
    Duration,
    Text,
    text,
    whole_number,
    whole_seconds,
    wrong_type,
)
from twisted_kvs.client.results import (
    Value,
    decode_json,
    decode_value,
    encode_fields,
    to_base64,
)
from twisted_kvs.core.errors import KVSError, TooLarge, Unanswered

from .reading import ATOMIC_MAX, etag_of
from .sequences import by_score
from .session import Actions, Call, Session, never, no_replica_reached

Word: TypeAlias = str | bytes | int | float
"""An argument of a Redis command, such as a member; a number is sent as text."""
Words: TypeAlias = Sequence[Word]
"""A command of Redis with its arguments."""

_POPS = {"LPOP", "RPOP", "LMPOP", "BLPOP", "BRPOP", "BLMPOP"}
"""The commands that are safe to retry: if a reply is lost, the elements return to the
list."""
_SCAN_COUNT = 5000


def run(
    session: Session, commands: Sequence[Words], acks: int | None
) -> Actions[list[Value]]:
    """
    Run Redis commands atomically by ``POST /v1/commands``; return their results.

    :param acks: None if the commands only read.
    """
    if not commands:
        return []
    for command in commands:
        if isinstance(command, str | bytes) or not isinstance(command, Sequence):
            raise wrong_type("command", command, "a list of words")
    encoded = [[_word(word) for word in command] for command in commands]
    headers: tuple[str, ...] = ()
    if acks is not None:
        # Send an id: pops are retried, and gateways may repeat requests.
        acks = whole_number("acks", acks)
        headers = (f"Idempotency-Key: {os.urandom(12).hex()}", f"KVS-Acks: {acks:d}")
    key = commands[0][1] if len(commands[0]) > 1 else ""
    in_db = {} if session.db is None else {"db": session.db}
    is_name = isinstance(key, Text if in_db else str)
    only_pops = all(words and str(words[0]).upper() in _POPS for words in encoded)
    call = Call(
        "POST",
        "/v1/commands",
        members=encode_fields({"commands": encoded, **in_db})[1:-1],
        headers=headers,
        prefix=cast(Text, key) if is_name else "",
        key=key if isinstance(key, Text) else "",
        reads=acks is None,
        once=acks is not None and not only_pops,
        suffices=never,
    )
    answer = yield from session.request(call)
    # Without this header the commands have only read, perhaps from too few writes.
    if answer.stale and session.raise_unknown and "kvs-acks" not in answer.headers:
        raise no_replica_reached(answer.node.url)
    results = answer.fields["results"]
    if results is None:
        raise Unanswered("the commands were executed, but their results were lost")
    return [_result(one) for one in results]


def run_one(
    session: Session,
    name: str,
    key: Text,
    words: Words,
    *,
    acks: int | None = None,
    ttl_s: Duration | None = None,
) -> Actions[Value]:
    """
    Run one Redis command on a key, with an optional TTL; return its result.

    :param ttl_s: the value expires after this time, unless it expires already.
    """
    key = session.name("key", key)
    commands: list[Words] = [(name, key, *words)]
    if ttl_s is not None:
        commands.append(("EXPIRE", key, whole_seconds("ttl_s", ttl_s), "NX"))
    try:
        results = yield from run(session, commands, acks)
    except KVSError as error:
        if error.at is None:
            raise
        # Remove the prefix "commands[0]: ": the caller has not passed a list.
        raise type(error)(str(error).partition(": ")[2]) from None
    return results[0]


def incr(
    session: Session,
    key: Text,
    field: Words,
    by: float,
    *,
    ttl_s: Duration | None,
    acks: int,
) -> Actions[Value]:
    """Add to a counter, or to a hash field if ``field`` has one; return the sum."""
    name = f"{'H' * len(field)}INCRBY{'' if isinstance(by, int) else 'FLOAT'}"
    total = yield from run_one(session, name, key, (*field, by), acks=acks, ttl_s=ttl_s)
    if isinstance(total, str):
        return decode_json(total.encode(), parse_number=session.parse_number)
    return total


def change(
    session: Session,
    name: str,
    key: Text,
    words: Words | Mapping[Value, Value],
    *,
    ttl_s: Duration | None = None,
    acks: int,
) -> Actions[int]:
    """Add or remove items of a set, hash or sorted set; return how many."""
    if name in {"HSET", "ZADD"}:
        if not isinstance(words, Mapping):
            raise wrong_type("fields" if name == "HSET" else "scores", words, "a dict")
        order = 1 if name == "HSET" else -1
        words = [word for pair in words.items() for word in pair[::order]]
    if not words:
        return 0
    count = yield from run_one(session, name, key, [*words], acks=acks, ttl_s=ttl_s)
    return int(count)


def members(session: Session, key: Text) -> Actions[set[Value]]:
    """Read a set."""
    return set((yield from _read_all(session, key, "SSCAN", "SMEMBERS")))


def get_field(
    session: Session, key: Text, field: Word, default: Value
) -> Actions[Value]:
    """Read a field of a hash."""
    value = yield from run_one(session, "HGET", key, (field,))
    return default if value is None else value


def incr_score(
    session: Session, key: Text, member: Word, by: float, acks: int
) -> Actions[float]:
    """Add to a member's score in a sorted set, and return the new score."""
    return float((yield from run_one(session, "ZINCRBY", key, (by, member), acks=acks)))


def scores(session: Session, key: Text) -> Actions[dict[Value, float]]:
    """Read a sorted set."""
    words = yield from _read_all(session, key, "ZSCAN", "ZRANGE", 0, -1, "WITHSCORES")
    return by_score(dict(zip(words[::2], map(float, words[1::2]), strict=True)))


def _read_all(
    session: Session, key: Text, scan: str, name: str, *words: Word
) -> Actions[list[Value]]:
    """
    Return the reply of a command that reads a whole set or sorted set, in any order.
    A large set is scanned: the command would block the node, or be refused.
    """
    cursor, items = yield from run_one(session, scan, key, ("0", "COUNT", _SCAN_COUNT))
    if cursor == "0":
        return list(items)
    # Scan again if the key changes meanwhile, for the reason given in ``reading``.
    after = yield from etag_of(session, key)
    for _ in range(2):
        before, items = after, (yield from _scan(session, key, scan))
        if len(items) <= ATOMIC_MAX * (2 if scan == "ZSCAN" else 1):
            with suppress(TooLarge):
                return list((yield from run_one(session, name, key, words)))
        if not (after := (yield from etag_of(session, key))):
            return []
        if after == before:
            break
    return list(items)


def _scan(session: Session, key: Text, scan: str) -> Actions[list[Value]]:
    items: list[Value] = []
    cursor = "0"
    while True:
        words = cursor, "COUNT", _SCAN_COUNT
        cursor, part = yield from run_one(session, scan, key, words)
        items += part
        if cursor == "0":
            return items


def _word(word: object) -> str | dict[str, str]:
    if isinstance(word, bytes | bytearray | memoryview):
        return {"base64": to_base64(word)}
    if isinstance(word, bool) or not isinstance(word, str | int | float):
        raise wrong_type("an argument", word, "str, bytes or a number")
    # Send a number as text: JSON has no infinite score.
    return text("an argument", word) if isinstance(word, str) else f"{word + 0}"


def _result(result: Value) -> Value:
    if isinstance(result, list):
        return [_result(one) for one in result]
    return decode_value(result) if isinstance(result, dict) else result
