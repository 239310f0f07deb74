"""
Refuses a shop's call with too many items before head office decodes it.

A list of three million empty batches takes 40 kB in gzip.  msgspec checks a list's
``max_length`` only after it has decoded the list, which stalls head office for seconds.
So ``links/office/office.py`` first calls ``check_shape``, which counts the marks of the
JSON text: commas, and opening brackets and braces.

A mirrored JSON document may have millions of marks, too.  It is valid, and stays
undecoded.  So the marks in the strings and raw values of a call do not count.
``links/test_call_limits.py`` has both kinds of call.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, TypeAlias

import msgspec
from msgspec import Raw, inspect

from twisted_kvs.core.errors import TooLarge
from twisted_kvs.links.calls.ends import ANSWERS
from twisted_kvs.links.calls.gzip_messages import decode

MARKS_MAX = 250_000
"""
Limit for the marks of a call; decoding this many takes some hundredths of a second.
"""
ITEMS_MAX, STEPS_MAX = 4096, 20_000
"""The search for strings and raw values looks at so many items of a list, and at so
many fields and items in all.  A shop's largest batch has less than half of each."""
_LIST_STEPS = 50
"""Taking one list apart counts as this many steps."""
_CONTENT = inspect.RawType, inspect.StrType
_Typed: TypeAlias = tuple[Raw, inspect.Type]


class _Tagged(msgspec.Struct):
    call: str


def check_shape(text: bytes) -> None:
    """Raise ``TooLarge`` if the JSON of a call has too many items."""
    if len(text) <= MARKS_MAX or (marks := _count_marks(text)) <= MARKS_MAX:
        return
    for content in _contents(text):
        if (marks := marks - _count_marks(bytes(content))) <= MARKS_MAX:
            return
    raise TooLarge(f"a call has more than {MARKS_MAX} items; expected shorter lists")


def _count_marks(text: bytes) -> int:
    return sum(map(text.count, b",[{"))


def _contents(text: bytes) -> Iterator[Raw]:
    """Yield the strings and raw values of a call, as far as ``STEPS_MAX`` reach."""
    kind = _kinds().get(decode(text, _Tagged).call, inspect.AnyType())
    pending, steps = [(Raw(text), kind)], 0
    while pending and steps <= STEPS_MAX:
        value, kind = pending.pop()
        if isinstance(kind, _CONTENT):
            yield value
        elif parts := _parts(value, kind):
            pending += parts
            steps += len(parts)
        steps += _LIST_STEPS * _is_searched_list(kind)


def _is_searched_list(kind: inspect.Type) -> bool:
    wanted = inspect.StructType, *_CONTENT
    return isinstance(kind, inspect.ListType) and isinstance(kind.item_type, wanted)


def _parts(value: Any, kind: Any) -> list[_Typed]:
    """Return the fields or items of a raw value, with their types."""
    first = bytes(memoryview(value)[:1])
    if isinstance(kind, inspect.UnionType):
        return [(value, kind.types[0])]  # The other type is None.
    if isinstance(kind, inspect.StructType) and first == b"{":
        struct = _raw_struct(tuple(field.encode_name for field in kind.fields))
        parts = msgspec.structs.astuple(decode(value, struct))
        fields = zip(parts, kind.fields, strict=True)
        return [(part, field.type) for part, field in fields if part]
    if _is_searched_list(kind) and first == b"[":
        parts = msgspec.structs.astuple(decode(value, _raw_list()))
        return [(part, kind.item_type) for part in filter(None, parts)]
    # A dict cannot be decoded in part.  Each of its entries has quotes.
    is_dict = isinstance(kind, inspect.DictType) and first == b"{"
    if is_dict and bytes(value).count(b'"') <= STEPS_MAX:
        entries: dict[str, Raw] = decode(value, dict[str, Raw])
        return [(part, kind.value_type) for part in entries.values()]
    return []


@lru_cache(1)
def _kinds() -> dict[object, inspect.Type]:
    kinds: Any = inspect.multi_type_info(ANSWERS)
    return {kind.tag: kind for kind in kinds}


@lru_cache(100)
def _raw_struct(names: tuple[str, ...], *, array_like: bool = False) -> type:
    fields = [(name, Raw, Raw()) for name in names]
    return msgspec.defstruct("RawFields", fields, array_like=array_like)


@lru_cache(1)
def _raw_list() -> type:
    """Return a type for the first items of a list; msgspec skips the others."""
    return _raw_struct(tuple(f"item{n}" for n in range(ITEMS_MAX)), array_like=True)
