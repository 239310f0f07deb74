"""
How a large hash, set or sorted set is divided into pages, so that a change rewrites one
page and not the whole value.

A page is a small CRDT of its own, stored under an internal key (a row).  It holds the
names whose hash begins with the page's path, a number in base 4.  The empty path stands
for all names.  A page that grows too large is split in four, by the next digit.  Here
the page with the empty path holds a set, after ``SADD k a b c`` at time 100:

>>> from twisted_kvs.core.crdt.contents import ValueKind
>>> page = State(ValueKind.SET, {}, {}, History(seen={b"writer-A": 100}))
>>> for name in b"a", b"b", b"c":
...     page.show(name, b"", (100).to_bytes(8) + b"writer-A")
>>> [path_of(name)[:4] for name in page.items]
['3022', '3331', '2211']
>>> parts = quarters(page, 0)
>>> {path: list(part.items) for path, part in parts.items()}
{'0': [], '1': [], '2': [b'c'], '3': [b'a', b'b']}
>>> parts["2"].history.seen
{b'writer-A': 100}

Each part inherits which writes the page has seen.  Otherwise a merge could not tell
that a part lacks a member because the member was removed.  ``SREM k c`` then rewrites
only page 2, and the record under the key ``k``.  ``tree.py`` reads the pages.

Rule: R47, pages.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import product
from typing import TypeAlias

from twisted_kvs.core.crdt.contents import FIELD_TTLS_PREFIX, content_of, is_paged
from twisted_kvs.core.crdt.heads import DEPTH_MAX
from twisted_kvs.core.crdt.state import History, State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.keys.rows import ROWS, head_of, rows_of
from twisted_kvs.core.settings import PageSize

DIGITS = "0123"
PAGE = "p"
"""Begins the name of a row that is a page; its tree and its path follow."""
POSITIONS: int = 4**DEPTH_MAX
"""The position of a name is its longest path, read as a number; it is below this."""
Span: TypeAlias = tuple[int, int]
"""The positions from the first number up to, but without, the second."""
_TREE_DIGITS = 32
_NO_ITEMS = b"\x92\x80"
"""In MessagePack, a pair that begins with an empty map."""
_BYTE_PATHS = ["".join(digits) for digits in product(DIGITS, repeat=4)]


def is_full(state: State, size: PageSize, times: int = 1) -> bool:
    """Return whether a state is larger than ``times`` pages."""
    history = state.history
    count = len(state.items) + len(history.removed) + len(history.leaving)
    size_bytes = history.size
    for name in state.expired_names() if history.removed else ():
        size_bytes += len(history.removed.get(name, b""))  # Expired, with content.
    # Keep a few long items together; otherwise each would need a row of its own.
    return (
        count > times * size.items
        or (count > times * 4 and size_bytes > times * size.size)
        or (count > 1 and size_bytes > times * 64 * size.size)
    )


def path_of(name: bytes) -> str:
    """Return the path of the deepest page that could hold a name."""
    a, b, c, d = hashlib.blake2b(name, digest_size=4).digest()
    return _BYTE_PATHS[a] + _BYTE_PATHS[b] + _BYTE_PATHS[c] + _BYTE_PATHS[d]


def following(path: str) -> str:
    """
    Return the shortest path whose range of hashes begins where the range of ``path``
    ends; empty after the last path.
    """
    path = path.rstrip(DIGITS[-1])
    return path and path[:-1] + DIGITS[int(path[-1]) + 1]


def to_cursor(path: str) -> int:
    """Return the start of a path as a number, the cursor that Redis clients expect."""
    return int(path.ljust(DEPTH_MAX, "0"), 4)


def from_cursor(cursor: int) -> str:
    """Return the shortest path that begins at a cursor; any number is valid."""
    return "".join([_BYTE_PATHS[b] for b in (cursor % 2**32).to_bytes(4)]).rstrip("0")


def position_of(name: bytes) -> int:
    """Return the cursor at which the deepest page that could hold a name begins."""
    return int.from_bytes(hashlib.blake2b(name, digest_size=4).digest())


def span_of(path: str) -> Span:
    """Return the positions of the names that a page holds."""
    return to_cursor(path), to_cursor(path) + 4 ** (DEPTH_MAX - len(path))


def merged_spans(spans: Iterable[Span]) -> list[Span]:
    """Sort spans, and join those that overlap or touch."""
    merged: list[Span] = []
    for first, end in sorted(spans):
        if merged and first <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((first, end))
    return merged


def spans_from(spans: Iterable[Span], position: int) -> list[Span]:
    """Return what is left of some spans from a position on."""
    return [(max(first, position), end) for first, end in spans if end > position]


def pages_of(key: str, tree: bytes) -> str:
    """Return the prefix of the rows of a tree."""
    return rows_of(key) + PAGE + tree.hex()


def is_page(key: str) -> bool:
    """Return whether a stored key is that of a page."""
    return key[0] == ROWS and key.startswith(rows_of(head_of(key)) + PAGE)


def is_named_by(page: str, heads: Iterable[bytes | None]) -> bool:
    """Return whether one of some stored values is a head with the tree of a page."""
    tree, _ = parse_page_name(page[len(rows_of(head_of(page))) :])
    with suppress(ValueDamaged):
        return any(tree in content_of(h or b"").items for h in heads if is_paged(h))
    return True


def parse_page_name(text: str) -> tuple[bytes, str]:
    """Return the tree and the path of a page, given the end of its key."""
    return bytes.fromhex(text[1 : 1 + _TREE_DIGITS]), text[1 + _TREE_DIGITS :]


def is_empty_page(value: bytes) -> bool:
    """Return whether a stored page has no items, without decoding it."""
    return value[3:5] == _NO_ITEMS


def is_page_with_ttls(value: bytes) -> bool:
    """Return whether a stored page has fields with TTLs, without decoding it."""
    return value.startswith(FIELD_TTLS_PREFIX, 1)


def quarters(
    page: State, depth: int, path: Callable[[bytes], str] = path_of
) -> dict[str, State]:
    """
    Split a page in four by the next digit of the paths; each part inherits the page's
    ``seen``, ``horizon`` and ``pushes``.
    """
    old = page.history
    parts = {
        digit: State(
            page.kind, {}, {}, History(seen=dict(old.seen), horizon=old.horizon)
        )
        for digit in DIGITS
    }
    for name, content in page.items.items():
        part = parts[path(name)[depth]]
        part.items[name], part.marks[name] = content, page.marks[name]
    for name, record in (old.leaving | old.removed).items():
        parts[path(name)[depth]].history.removed[name] = record
    for part in parts.values():
        part.history.pushes = old.pushes
        part.measure()
    return parts
