"""Draws the commands of a client that is the only writer of its keys."""

from __future__ import annotations

from itertools import count
from random import Random

LISTS = "p", "q"
KEYS = *LISTS, "stream", "hash", "zset", "text"

# A word in lower case stands for one of the choices of that name, or for a key.
# ";" begins the next command, which may go to another node or follow a restart.
_ON_LISTS = (
    *["push list elements"] * 5,
    *["read", "insert", "edit", "read ; insert ; edit"] * 3,
    "read ; push list elements ; edit",
    "read ; DEL list ; push list elements ; edit",
    "insert ; read ; insert ; read ; edit ; edit",
    *["LPOP list", "RPOP list few", "LREM list index known", "LLEN list"],
    *["LMOVE list other side side", "LMPOP 2 list other side COUNT few"],
    *["BRPOP list 0.01", "LPUSHX list new", "rarely"],
)
_ON_STREAMS = (
    *["XADD stream next f new"] * 6,
    *["XREADGROUP GROUP team worker COUNT few STREAMS stream >"] * 3,
    *["XGROUP CREATE stream team id MKSTREAM", "XTRIM stream trimming"] * 2,
    *["XADD stream trimming next f new", "XADD stream id f new", "XDEL stream id"],
    *["XRANGE stream id +", "XREAD COUNT few STREAMS stream id", "XLEN stream"],
    *["XACK stream team id id", "XPENDING stream team", "XGROUP SETID stream team id"],
    "XREADGROUP GROUP team worker STREAMS stream 0",
    "XAUTOCLAIM stream team worker 0 0 COUNT few",
    "deliver ; rewind ; XADD stream id f new ; deliver",
    "renewal",
)
_ON_OTHERS = (
    *["HSET hash few new", "HINCRBY hash n index", "HDEL hash few n"],
    *["HMGET hash n 1 2 3", "ZADD zset index new", "ZREMRANGEBYRANK zset index index"],
    *["ZRANGE zset 0 -1", "SET text few", "INCR text", "GET text", "DEL text hash"],
)
_CHOICES = {
    "push": "RPUSH|RPUSH|LPUSH",
    "elements": "new|new known|new new new|new new new new new|" + "new " * 40,
    "read": "LRANGE list 0 -1|LRANGE list 0 -1|LRANGE list index index"
    "|LINDEX list index|LPOS list known COUNT 0|SORT_RO list ALPHA",
    "insert": "LINSERT list BEFORE known new|LINSERT list AFTER known new",
    "edit": "LSET list index new|LSET list index new|LTRIM list few -1"
    "|LTRIM list 0 index|LTRIM list index index",
    "rarely": "DEL list|PEXPIREAT list 1|EXPIRE list 100000|RENAME other list"
    "|COPY other list REPLACE|SORT other ALPHA STORE list|SET list new ; DEL list",
    "renewal": "DEL stream|XGROUP DESTROY stream team"
    "|RENAME stream text ; RENAME text stream",
    "deliver": "XREADGROUP GROUP g worker STREAMS stream >",
    "rewind": "XTRIM stream MAXLEN 0 ; XSETID stream id",
    "trimming": "MAXLEN few|MINID id|MINID id",
    "other": "|".join(LISTS),
    "side": "LEFT|RIGHT",
    "few": "1|2|3",
    "team": "g|g|h",
    "worker": "ada|bob",
}


class OneWriter:
    """The commands of one history; all its keys begin with ``prefix``."""

    def __init__(self, rng: Random, prefix: str) -> None:
        self.rng, self.prefix = rng, prefix
        self.lists: dict[str, list[str]] = {name: [] for name in LISTS}
        """The caller keeps these up to date, so that indexes and pivots hit."""
        self._weights = rng.choice([(12, 0, 1), (12, 0, 1), (8, 3, 1), (1, 12, 1)])
        # Of all sizes that have rows of their own kind.
        self._sizes = rng.choice([(0,), (0,), (0, 0, 100, 1000, 2100), (2100,)])
        # Only Redis 7.0 lets XSETID go below the id of a deleted entry.
        self._avoided = rng.choice(("XDEL", "XSETID"))
        self._numbers, self._last_id = count(), 0
        self._list = LISTS[0]
        self._planned: list[str] = []

    def plan(self, forms: str) -> None:
        """Let the next commands have these forms."""
        chosen = self._chosen(forms).split(";")
        self._planned = [form for form in chosen if self._avoided not in form]

    def draw(self) -> list[str]:
        """Return the next command."""
        while not self._planned:
            groups = _ON_LISTS, _ON_STREAMS, _ON_OTHERS
            self.plan(self.rng.choice(*self.rng.choices(groups, self._weights)))
            self._list = LISTS[self.rng.random() < 0.2]
        return list(map(self._word, self._planned.pop(0).split()))

    def _chosen(self, form: str) -> str:
        return " ".join(
            self._chosen(self.rng.choice(_CHOICES[word].split("|")))
            if word in _CHOICES
            else word
            for word in form.split()
        )

    def _word(self, name: str) -> str:
        rng, elements = self.rng, self.lists[self._list]
        match name:
            case "list":
                return self.prefix + self._list
            case "new":
                return f"e{next(self._numbers)}".ljust(rng.choice(self._sizes), ".")
            case "known":
                return rng.choice(elements or ["none"])
            case "index":
                return str(rng.randint(-len(elements) - 1, len(elements)))
            case "next":
                self._last_id += 1
                return str(self._last_id)
            case "id":
                return str(max(self._last_id + rng.randint(-5, 1), 1))
        return self.prefix + name if name in KEYS else name
