"""Reads hashes, sets, sorted sets, lists and streams in parts, without I/O."""

from __future__ import annotations

from collections.abc import Sequence
from math import isinf

from twisted_kvs.client.arguments import Text
from twisted_kvs.client.results import (
    Value,
    decode_value,
    encode_fields,
    map_items,
    to_base64,
    words_of,
)

from .session import PAUSE_MAX_S, Actions, Call, Pause, Session, no_replica_reached

_WHOLE = {
    "list": ("LRANGE", "0", "-1"),
    "stream": ("XRANGE", "-", "+"),
    "set": ("SMEMBERS",),
    "hash": ("HGETALL",),
    "zset": ("ZRANGE", "0", "-1", "WITHSCORES"),
}
"""The command that reads a whole value of each kind, without its key."""


class ElementPages:
    """Reads a value of any size in pages; each is one reply of ``KVS.ELEMENTS``."""

    def __init__(
        self,
        session: Session,
        key: Text,
        kind: str,
        *,
        db: int,
        prefix: Text,
        cursor: str = "0",
    ) -> None:
        """:param prefix: a prefix that the session may list; see ``Call.prefix``."""
        self._session, self._kind, self._db, self._prefix = session, kind, db, prefix
        self._key = (
            key.encode(errors="surrogateescape") if isinstance(key, str) else key
        )
        self._cursor = cursor
        self.has_ended = self.stale = False

    def next(self, extra_s: float = 0.0) -> Actions[list[Value]]:
        """
        Return the next elements, members, or pairs of a name and its content or score.
        A page may be empty.  ``to_value`` makes a value of the elements.

        :param extra_s: how long to wait for a node that is slow or stale.
        """
        words = self._kind, self._cursor
        self._cursor, page = yield from self._run("KVS.ELEMENTS", words, extra_s)
        self.has_ended = self._cursor == "0"
        return list(page)

    def _run(self, name: str, words: Sequence[str], extra_s: float) -> Actions[Value]:
        command = name, {"base64": to_base64(self._key)}, *words
        members = encode_fields({"commands": [command], "db": self._db})[1:-1]
        call = Call(
            "POST",
            "/v1/commands",
            members=members,
            prefix=self._prefix,
            key=self._key,
            reads=True,
            extra_s=extra_s,
        )
        answer = yield from self._session.request(call)
        for _ in range(int(extra_s / PAUSE_MAX_S)):
            if answer.stale:
                yield Pause(PAUSE_MAX_S)
                answer = yield from self._session.request(call)
        self.stale = self.stale or answer.stale
        return answer.fields["results"][0]

    def all(self) -> Actions[tuple[Value, dict[Value, str]]]:
        """Return the whole value and its ``field_expires``, as for a small value."""
        elements: list[Value] = []
        while not self.has_ended:
            elements += yield from self.next()
            self._check_not_stale()
        value = self._value_of(elements)
        return value, to_field_expires(elements, self._kind, value)

    def at_once(self) -> Actions[Value]:
        """Return the value as one command reads it; the node may refuse a large one."""
        name, *words = _WHOLE[self._kind]
        elements = yield from self._run(name, words, 0.0)
        self._check_not_stale()
        if self._kind in {"hash", "zset"}:
            elements = [*zip(elements[::2], elements[1::2], strict=True)]
        return self._value_of(elements)

    def _check_not_stale(self) -> None:
        if self.stale and self._session.raise_unknown:
            raise no_replica_reached(self._session.nodes.first.url)

    def _value_of(self, elements: list[Value]) -> Value:
        value, parse = to_value(elements, self._kind), self._session.parse_number
        if self._kind == "zset" and parse:
            value = {n: x if isinf(x) else parse(repr(x)) for n, x in value.items()}
        return value


def to_value(elements: list[Value], kind: str) -> Value:
    """
    Convert replies of ``KVS.ELEMENTS`` to a value as reads show it: members are in
    their order, and all words are ``bytes`` if any word is no text.
    """
    value: Value = elements
    if kind in {"hash", "zset"}:
        value = {_decode_word(name): content for name, content, *_ in elements}
    value = map_items(value, kind, _decode_word)
    if bytes in map(type, words_of(value, kind)):
        value = map_items(value, kind, _to_bytes)
    if kind == "zset":
        return by_score({name: float(score) for name, score in value.items()})
    return sorted(set(value)) if kind == "set" else value


def to_field_expires(
    elements: list[Value], kind: str, value: Value
) -> dict[Value, str]:
    """Return when fields expire, by their names in the result of ``to_value``."""
    if kind != "hash":
        return {}
    times = {_decode_word(name): int(at) for name, _, *ttl in elements for at in ttl}
    return {
        name if name in value else _to_bytes(name): f"{at // 10**6}.{at % 10**6:06d}"
        for name, at in times.items()
    }


def by_score(scores: dict[Value, float]) -> dict[Value, float]:
    """Return a sorted set in its order: by score, then by the bytes of the members."""
    return dict(sorted(scores.items(), key=lambda one: (one[1], _to_bytes(one[0]))))


def _decode_word(word: Value) -> Value:
    return decode_value(word) if isinstance(word, dict) else word


def _to_bytes(word: str | bytes) -> bytes:
    return word.encode() if isinstance(word, str) else word
