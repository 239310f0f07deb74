"""
Convert CRDTs (counters, hashes, sets, sorted sets) to and from JSON.

Invariant: ``parse_content`` accepts what ``show`` returns, and makes the same content.
"""

from __future__ import annotations

import math
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable
from typing import Literal, NamedTuple, TypeAlias, cast

import msgspec

from twisted_kvs.core.crdt import numbers
from twisted_kvs.core.crdt.cells import TAG_BYTES
from twisted_kvs.core.crdt.contents import (
    ONLY,
    Content,
    Items,
    ValueKind,
    content_of,
    pack_content,
)
from twisted_kvs.core.crdt.draft import BYTES_MAX, ITEMS_MAX
from twisted_kvs.core.errors import BadRequest, TooLarge
from twisted_kvs.core.values import VALUE_BYTES_MAX, is_readable, merges

KindName: TypeAlias = Literal[
    "counter", "hash", "set", "zset", "hash+base64", "set+base64", "zset+base64"
]
_BASE64 = "+base64"
_INFINITE = {math.inf: "inf", -math.inf: "-inf"}
_EXPECTED = {
    ValueKind.COUNTER: "a number of at most 5,000 digits",
    ValueKind.HASH: "an object whose values are strings",
    ValueKind.SET: "a list of strings",
    ValueKind.ZSET: 'an object whose values are doubles, "inf" or "-inf"',
}
_encode = msgspec.json.encode
_FIELDS = msgspec.json.Decoder(dict[str, str]).decode
_MEMBERS = msgspec.json.Decoder(list[str]).decode
_RANKED = msgspec.json.Decoder(dict[str, float | Literal["inf", "-inf"]]).decode


class Shown(NamedTuple):
    """A value as HTTP clients get it."""

    value: bytes
    """The content, encoded like a plain value: JSON text, or binary."""
    kind: KindName | None = None


def show(value: bytes) -> Shown:
    """
    Convert a stored value for HTTP clients; members are sorted, by score if any.

    :raises ValueDamaged: if it cannot be decoded.
    """
    if not merges(value):
        return Shown(value)
    content = content_of(value)
    kind, items = content.kind, content.items
    if kind.is_string:
        return Shown(items[ONLY], "counter" if kind is ValueKind.COUNTER else None)
    readable = is_readable(b" ".join([*items, *items.values()]))
    text: Callable[[bytes], str] = bytes.decode if readable else _to_base64
    tree: object
    if kind is ValueKind.HASH:
        tree = dict(zip(map(text, items), map(text, items.values()), strict=True))
    elif kind is ValueKind.SET:
        tree = list(map(text, sorted(items)))
    else:
        scores = dict(zip(items, map(float, items.values()), strict=True))
        names = sorted(sorted(items), key=scores.__getitem__)
        ranked = list(map(scores.__getitem__, names))
        tree = dict(
            zip(map(text, names), map(_INFINITE.get, ranked, ranked), strict=True)
        )
    name = kind.type if readable else kind.type + _BASE64
    return Shown(_encode(tree), cast(KindName, name))


def parse_content(name: KindName, text: bytes, bytes_max: int | None) -> bytes:
    """
    Convert a client's JSON text to a stored CRDT without causal history.

    :param bytes_max: limit for names and contents; None if a cluster has stored it.
    :raises KVSError: if it does not fit its kind, is empty, or exceeds a limit.
    """
    kind = ValueKind[name.removesuffix(_BASE64).upper()]
    try:
        if kind is ValueKind.COUNTER:
            items = {ONLY: _number(text, stored=bytes_max is None)}
        else:
            items_max = VALUE_BYTES_MAX // TAG_BYTES if bytes_max is None else ITEMS_MAX
            raw = _from_base64 if name.endswith(_BASE64) else str.encode
            items = _items(kind, text, raw, items_max)
    except (ValueError, msgspec.DecodeError):
        raise BadRequest(f"the value of a {name} must be {_EXPECTED[kind]}") from None
    if not items:
        raise BadRequest(f"a {name} cannot be empty; to remove it, send deleted: true")
    value = pack_content(Content(kind, items))
    size, limit = len(value), VALUE_BYTES_MAX
    if bytes_max is not None:
        size = sum(map(len, items)) + sum(map(len, items.values()))
        limit = min(bytes_max, BYTES_MAX)
    if size > limit:
        raise TooLarge(f"the value has {size} bytes; the limit is {limit}")
    return value


def _number(text: bytes, *, stored: bool) -> bytes:
    number = numbers.parse(text)
    spelled = text if number is None else numbers.spell(number)
    # A join may have made a number longer than any command would.
    if numbers.parse(spelled) is None and not (stored and text[-1:].isdigit()):
        raise ValueError
    return spelled


def _items(
    kind: ValueKind, text: bytes, raw: Callable[[str], bytes], items_max: int
) -> Items:
    # Counted first: to decode millions of them would block the reactor.
    strings = text.replace(b"\\\\", b"").replace(b'\\"', b"").count(b'"') // 2
    count = strings // 2 if kind is ValueKind.HASH else strings
    if kind is ValueKind.ZSET and count <= 2 * items_max:
        ranked = _RANKED(text)
        count -= list(map(type, ranked.values())).count(str)
    if count > items_max:
        raise TooLarge(f"the value has more than {items_max} fields or members")
    if kind is ValueKind.SET:
        return dict.fromkeys(map(raw, _MEMBERS(text)), b"")
    if kind is ValueKind.HASH:
        items = {raw(name): raw(content) for name, content in _FIELDS(text).items()}
    else:
        scores = map(numbers.spell_score, map(float, ranked.values()))
        items = dict(zip(map(raw, ranked), scores, strict=True))
    if len(items) != count:
        raise BadRequest("the value has two members with the same name")
    return items


def _to_base64(content: bytes) -> str:
    return b2a_base64(content, newline=False).decode()


def _from_base64(text: str) -> bytes:
    try:
        return a2b_base64(text, strict_mode=True)
    except ValueError:
        raise BadRequest("with +base64, all names and contents are base64") from None
