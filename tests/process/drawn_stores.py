"""
Draws the keys of a store, and how clients change them.

A *template* is a command, or several with ``;`` between them.  In it, ``K`` stands for
the key, ``W`` for its drawn word and ``N`` for its drawn number.  The words in brackets
are repeated as often as the key's size says, with ``#`` counting from 1.  A template
that begins with ``HTTP`` has the other fields of a line of a bulk load.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import cycle
from typing import NamedTuple

from hypothesis import strategies as st

DATABASES = 0, 1, 15
NAMES = (
    *(b"key", b"", b"\xff\0", "ä\u2028/".encode(), b'a"\\ \r\n', b"\x11", b"{tag}"),
    *(b"get_all_replicas", b"long" * 500, b',"hidden":'),
)
WORDS = (
    *(b"word", b"", b"\xff\0", "ä\u2028\x85\U0001f600".encode(), b'"\\\r\n', b"-1"),
    *(b"007", b"1e400", b"null", b"inf", b',"hidden":', b"hidden", b"w" * 300),
)
NUMBERS = "-1", "0.1", "-0", "inf", "-inf", "1e300", "5e-324", "9007199254740993"
SIZES = 1, 2, 3, 3, 40, 40, 140, 210, 1030
"""Beyond what a head holds, a comparison replaces whole, and a line or page holds."""
_LAST = "18446744073709551615"
_GROUP = (
    "MULTI ; [XADD K #-1 W # ;] EXEC ; XGROUP CREATE K g 0 ; "
    "XREADGROUP GROUP g W COUNT 260 STREAMS K >"
)
_JSON = (
    *("null", "-1", "-0", "1e400", "12345678901234567890.50", r'"\u00e4\u0000"'),
    '{"a":[1.0,  true],"hidden":{}}',
)
VALUES = {
    "string": (
        *("SET K W", "SETRANGE K 40000 W", "SETBIT K 77 1", "PFADD K [#]", "PFADD K"),
        *("INCRBY K -9223372036854775807", "INCRBYFLOAT K N"),
        *[f'HTTP "value":{text}' for text in _JSON],
        'HTTP "base64":"AP8=","content_type":"image/png"',
        'HTTP "value":1,"hidden":[{"value":2.50},{"value":"lost"}]',
    ),
    "hash": ("HSET K W W [# W]", "HSET K [# #] ; HINCRBYFLOAT K 1 N"),
    "set": ("SADD K W [#]", "SADD K [# a# b# c# d# e# f# g# h# i#]"),
    "zset": ("ZADD K N W [-#.1 #]", "ZADD K [N #]"),
    "list": ("RPUSH K [#] W", "LPUSH K [W]"),
    "stream": (
        *(_GROUP, _GROUP + " ; XDEL K 2-1 ; XTRIM K MINID 2", "[XADD K * W W W # ;]"),
        "XGROUP CREATE K g $ MKSTREAM ; XREADGROUP GROUP g idle STREAMS K >",
        "XGROUP CREATE K g $ MKSTREAM ; XGROUP DESTROY K g",
        *("XADD K MAXLEN 0 7-7 W W", f"XADD K {_LAST}-{_LAST} W W"),
    ),
}
"""The templates that create each kind."""
CHANGES = {
    "string": ("APPEND K W", "INCR K", "INCRBYFLOAT K N", "PFADD K W ; PFCOUNT K"),
    "hash": ("HSET K 2 W", "HDEL K 1 ; HSET K new N", "HINCRBY K n -5", "HDEL K [#]"),
    "set": ("SADD K N", "SREM K 1 ; SADD K new", "SREM K [#]", "SADD K [x#]"),
    "zset": ("ZINCRBY K N 2", "ZPOPMIN K", "ZADD K N new", "ZREM K [#]"),
    "list": (
        *("LINSERT K BEFORE 30 W", "LPUSH K 1", "LSET K 2 N", "LREM K 1 20", "RPOP K"),
        *("LTRIM K 2 -3", "RPOPLPUSH K K", "RPUSH K [W]", "DEL K ; RPUSH K [# W]"),
    ),
    "stream": (
        *("XACK K g 135-1", "XCLAIM K g W 0 3-1 136-1 IDLE 7200000 JUSTID"),
        *("XGROUP CREATECONSUMER K g N", "XTRIM K MAXLEN 2"),
        "XCLAIM K g thief 0 1-1 137-1 RETRYCOUNT 9007199254740993",
        "XADD K * W W ; XREADGROUP GROUP g late STREAMS K > ; XTRIM K MAXLEN 0",
        "XGROUP CREATE K W 1 ; XREADGROUP GROUP W W COUNT 2 STREAMS K >",
        *("XADD K * W N", "XDEL K 1-1 3-1", "XACK K g 1-1", f"XSETID K {_LAST}-0"),
        *("XGROUP SETID K g 0", f"XGROUP SETID K g {_LAST}", "XGROUP DESTROY K g"),
        *("XGROUP DELCONSUMER K g W", "XAUTOCLAIM K g N 0 0 COUNT 3"),
        "XREADGROUP GROUP g N NOACK STREAMS K >",
    ),
}
"""The templates that change each kind."""
OF_ANY_KIND = (
    *("EXPIRE K 90000", "PEXPIREAT K 4102444800123", "PERSIST K", "PEXPIRE K 20"),
    *("DEL K", "RENAME K W", "COPY K W DB 15 REPLACE", "MOVE K 1", "SET K N"),
    *("DEL K ; SADD K [#]", "DEL K ; XADD K 1-1 other W"),
)
BEFORE, DURING, AFTER = range(3)
"""When a change is made, relative to the first copy of all keys."""


class DrawnKey(NamedTuple):
    """A key, and all that happens to it."""

    db: int
    name: bytes
    word: bytes
    number: str
    size: int
    templates: list[tuple[int, str]]
    """Each with its moment."""

    def commands(self, template: str) -> Iterator[list[bytes]]:
        """Yield the commands of a template."""

        def repeated(part: re.Match[str]) -> str:
            return " ".join(part[1].replace("#", str(n + 1)) for n in range(self.size))

        words = {"K": self.name, "W": self.word, "N": self.number.encode()}
        for text in filter(None, re.sub(r"\[(.*?)\]", repeated, template).split(";")):
            yield [words.get(word, word.encode()) for word in text.split()]


@st.composite
def _keys(draw: st.DrawFn, number: int) -> DrawnKey:
    one_of = st.sampled_from
    kind = draw(one_of([*VALUES, "stream", "string"]))
    changes = st.tuples(
        one_of([AFTER, DURING, BEFORE]), one_of(CHANGES[kind]) | one_of(OF_ANY_KIND)
    )
    name = draw(one_of(NAMES) | st.binary(max_size=4))
    return DrawnKey(
        db=draw(one_of(DATABASES)),
        name=name + draw(one_of([b"%d" % number, b""])),
        word=draw(one_of(WORDS) | st.binary(max_size=4)),
        number=draw(one_of(NUMBERS) | st.floats(allow_nan=False).map(repr)),
        size=draw(one_of(SIZES) | st.integers(1, 9)),
        templates=[
            (draw(one_of([BEFORE, BEFORE, DURING])), draw(one_of(VALUES[kind]))),
            *draw(st.lists(changes, max_size=5)),
        ],
    )


stores = st.tuples(*map(_keys, range(30)))


def every_template() -> tuple[DrawnKey, ...]:
    """Return a store with each value, and with each change after the first copy."""
    plans = []
    for kind, values in VALUES.items():
        plans += [(3, [(BEFORE, one)]) for one in values]
        first, changes = (BEFORE, values[0]), CHANGES[kind]
        size = 1030 if kind == "list" else 210
        plans.append((size, [first, (BEFORE, OF_ANY_KIND[0]), (DURING, changes[0])]))
        for at, one in enumerate(changes):
            plans.append(
                (210 if at < (4 if kind == "list" else 1) else 4, [first, (AFTER, one)])
            )
    for one, values in zip(OF_ANY_KIND, cycle(VALUES.values())):
        plans.append((4, [(BEFORE, values[0]), (AFTER, one)]))
    names = (name + b"+" * turn for turn in range(len(plans)) for name in NAMES)
    drawn = zip(cycle(DATABASES), names, cycle(WORDS), cycle(NUMBERS), plans)
    return tuple(DrawnKey(db, name, w, n, *plan) for db, name, w, n, plan in drawn)
