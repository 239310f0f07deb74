"""Draws Redis commands, with options and with bad arguments."""

from __future__ import annotations

from random import Random
from typing import TypeAlias

from . import redis_families as families

Words: TypeAlias = list[bytes]

ALL_KEYS = "a|b|c|ab|a*|[b]|a-c|\\|\u00e9"
FAR_S = 4 * 10**12
"""All later times count as the same: the store keeps them as its latest one."""
APART_S = 10_000
"""Times to live differ by this, so that the duration of a test changes no reply."""

# A word in lower case stands for one of the choices of that name.  "x?" may be left
# out, and "x*" comes up to three times.  ";" begins another command.
_FORMS = (
    *["SET key value set-option*"] * 6,
    *["GET key", "MGET key key*", "MSET pair pair*", "DEL key key*"] * 2,
    "SETNX key value",
    "MSETNX pair pair*",
    "SETEX key seconds value",
    "PSETEX key ms value",
    "GETSET key value",
    "GETDEL key",
    "GETEX key getex-option*",
    "STRLEN key",
    "GETRANGE key place place",
    "SUBSTR key place place",
    "UNLINK key key*",
    "EXISTS key key*",
    "TOUCH key key*",
    "TYPE key",
    "RENAME key key",
    "RENAMENX key key",
    "COPY key key copy-option*",
    "EXPIRE key seconds condition*",
    "PEXPIRE key ms condition?",
    "EXPIREAT key at condition?",
    "PEXPIREAT key at-ms condition*",
    "PERSIST key",
    "TTL key",
    "PTTL key",
    "EXPIRETIME key",
    "PEXPIRETIME key",
    "PING value?",
    "ECHO value",
    "SELECT database",
    "UNWATCH",
    "AUTH user? value",
    "HELLO protocol? hello-option?",
    "NONSENSE key*",
)
_ON_ANY_VALUE = (
    *["DEL key", "EXPIRE key seconds condition?", "SET key digits set-option?"] * 2,
    *["RENAME key key", "COPY key key REPLACE?", "TTL key"] * 2,
    "RENAMENX key key",
    "MOVE key database",
    "PERSIST key",
    "PEXPIREAT key 1",
    "TYPE key",
    "MGET key key",
    "SCAN 0 COUNT 1000 TYPE kind",
)
_LISTINGS = (
    *["KEYS pattern"] * 4,
    "SCAN 0 COUNT 1000 scan-option*",
    # Redis counts an expired key until it is used.
    "EXISTS keys ; DBSIZE",
    "EXISTS keys ; RANDOMKEY",
    "FLUSHDB flush-option*",
    "FLUSHALL flush-option?",
)
_RARE = ("MULTI", "EXEC", "DISCARD", "RESET", "TIME", "ROLE", "INFO server", "WAIT 0 0")
_SUBCOMMANDS = (
    "CLIENT SETNAME value",
    "CLIENT GETNAME",
    "CLIENT ID",
    "CLIENT INFO",
    "CONFIG GET databas?s",
    "COMMAND COUNT",
)
"""Always with the right number of arguments: the error for a wrong one differs."""
_BAD = "|x|1.5|010|+1|-0| 1|9223372036854775808"
_EDGES = "0|-1|9223372036854775807|-9223372036854775808|9223372036854776"
_CHOICES = {
    "pair": "key value",
    "set-option": "NX|XX|GET|KEEPTTL|time|time",
    "getex-option": "PERSIST|time",
    "time": "EX seconds|PX ms|EXAT at|PXAT at-ms",
    "condition": "NX|XX|GT|LT",
    "copy-option": "REPLACE|DB 0|DB 1",
    "scan-option": "MATCH pattern|TYPE kind",
    "kind": "STRING|HASH|SET|ZSET|LIST",
    "flush-option": "SYNC|ASYNC",
    "hello-option": "SETNAME user|AUTH user value",
    **families.CHOICES,
}
_LITERALS = {
    "key": f"a|b|a|b|{ALL_KEYS}",
    "value": '|1|hello|hello world|"quoted"|{"a": 1}|\\|\r\n|\0\udcff|\u20ac',
    "place": "0|1|2|4|100|-1|-2|-5|-100",
    "at": "4000000000|4000010000|4000020000|1",
    "at-ms": "4000000000000|4000010000000|4000000000600|1",
    "database": "0|0|0|1",
    "protocol": "2|3|2|3|4",
    "channel": "__keyspace@0__:silent|__keyspace@0__:silent*",
    "user": "default|other",
    **families.LITERALS,
}
_NUMBERS = ("place", "at", "at-ms", "seconds", "ms", "database", "protocol")
_CHANGED = b"HELLO", b"ZRANK", b"ZREVRANK"
"""Redis 7.0 and 7.2 give different errors for a further argument."""
_ALL = {"keys": ALL_KEYS, "members": f"{families.MEMBERS}|MORE"}


class Commands:
    """The commands of one history."""

    def __init__(self, rng: Random, family: tuple[str, ...] = ()) -> None:
        self._rng = rng
        self._seconds = rng.sample(range(APART_S, 1000 * APART_S, APART_S), 999)
        self._family = family or rng.choice([(), (), *families.FAMILIES])
        """Most of its commands are of one family, so that they meet."""

    def draw(self) -> list[Words]:
        """Return any command, or two that belong together."""
        rng = self._rng
        groups = [_FORMS, _LISTINGS, _RARE, _SUBCOMMANDS, families.OF_ANY_KIND]
        weights = [40, 6, 2, 2, 3]
        if self._family:
            groups += [self._family, _ON_ANY_VALUE]
            weights = [10, 1, 1, 0, 4, 70, 20]
        (forms,) = rng.choices(groups, weights)
        first, *others = map(self.fill, rng.choice(forms).split(";"))
        if others:
            return [first, [first[1] if w.upper() == b"SAME" else w for w in others[0]]]
        return [first if forms is _SUBCOMMANDS else self.spoil(first)]

    def spoil(self, words: Words) -> Words:
        """Return a command, now and then with a word more or less."""
        rng = self._rng
        # HGETDEL has the errors of Valkey, not those of Redis 8.
        if words[0].upper() in {b"SPOP", b"FUNCTION", b"HGETDEL"}:
            return words
        if rng.random() < 0.04:
            words = words[:-1] or words
        elif rng.random() < 0.03 and words[0].upper() not in _CHANGED:
            words.append(b"MORE")
        return [words[0].lower(), *words[1:]] if rng.random() < 0.2 else words

    def fill(self, form: str) -> Words:
        """Return a command of one form."""
        words: Words = []
        for part in form.split():
            most = {"?": 1, "*": 3}.get(part[-1])
            times = 1 if most is None else self._rng.randint(0, most)
            for _ in range(times):
                words += self._part(part.rstrip("?*"))
        return words

    def _part(self, name: str) -> Words:
        rng = self._rng
        if name in _ALL:
            return _ALL[name].encode(errors="surrogateescape").split(b"|")
        if name == "key" and self._family:
            text = rng.choice("aaabbc")
        elif name in _NUMBERS + families.NUMBERS and rng.random() < 0.12:
            edges = [] if name == "database" else [_EDGES]
            text = rng.choice(rng.choice([_BAD, *edges]).split("|"))
        elif name in {"seconds", "ms"}:
            text = str(self._seconds.pop() * (1000 if name == "ms" else 1))
        elif name == "pattern":
            text = "".join(rng.choices("***??abc[[]]^-\\", k=rng.randint(0, 5)))
        elif name in _LITERALS:
            text = rng.choice(_LITERALS[name].split("|"))
        elif name in _CHOICES:
            return self.fill(rng.choice(_CHOICES[name].split("|")))
        else:
            text = name.lower() if rng.random() < 0.1 else name
        return [text.encode(errors="surrogateescape")]
