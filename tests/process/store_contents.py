"""
Writes and reads whole stores with redis-py and plain HTTP.

Invariant: nothing of the package is imported, so a fault of a copy cannot hide itself.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from http.client import HTTPConnection
from typing import Any, NamedTuple
from urllib.parse import quote

from .drawn_stores import DATABASES, DrawnKey
from .timing import PATIENCE_S

Facts = dict[tuple[Any, ...], Any]
"""What a store holds, by database, key and aspect."""
_READS: dict[bytes, tuple[Any, ...]] = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"list": ("LRANGE", 0, -1),
    b"stream": ("XRANGE", "-", "+"),
}


class Server(NamedTuple):
    """A Redis, or a node."""

    host: str
    port: int
    name: str = ""
    """The address of a node's HTTP port."""

    def run(self, db: int, commands: Sequence[Sequence[Any]]) -> list[Any]:
        """Return the replies as RESP2 has them, and errors as exceptions."""
        import redis  # The README's test command does without it.

        client: Any = redis.Redis(*self[:2], db, socket_timeout=PATIENCE_S, protocol=2)
        with client:
            client.response_callbacks.clear()
            together = client.pipeline(transaction=False)
            for words in commands:
                together.execute_command(*words)
            return list(together.execute(raise_on_error=False))

    def _read(self, db: int, commands: Sequence[Sequence[Any]]) -> list[Any]:
        replies = self.run(db, commands)
        if errors := [one for one in replies if isinstance(one, Exception)]:
            raise ConnectionError(errors[0])
        return replies

    def http(self, path: str, lines: str | None = None) -> Any:
        """Return an answer that covers all writes; its numbers keep their text."""
        headers = {"KVS-Max-Staleness": "0"}
        headers = {"Content-Type": "application/x-ndjson"} if lines else headers
        with closing(HTTPConnection(self.name, timeout=PATIENCE_S)) as line:
            line.request("POST" if lines else "GET", path, lines, headers)
            answer = line.getresponse()
            text = answer.read()
        if answer.status != 200 or answer.getheader("KVS-Stale"):
            raise ConnectionError(f"{path}: {answer.status} {text[:300]!r}")
        return json.loads(text, parse_int=str.encode, parse_float=str.encode)

    def change(self, keys: Iterable[DrawnKey], moment: int) -> None:
        """Make the changes of one moment; those that fit no longer have no effect."""
        for key in keys:
            for template in [text for at, text in key.templates if at == moment]:
                if not template.startswith("HTTP"):
                    self.run(key.db, list(key.commands(template)))
                elif self.name:
                    name = (
                        f'"db":{key.db},"key_base64":"{b64encode(key.name).decode()}"'
                    )
                    self.http("/v1/bulk", f"{{{name},{template[5:]}}}")

    def facts(self) -> Facts:
        """
        Return all that clients can read.  Aspects that begin with "own" are those that
        only a backup keeps, and those that end with "ms" are times.
        """
        found: Facts = {}
        [libraries] = self._read(0, [["FUNCTION", "LIST", "WITHCODE"]])
        for _, name, _, _, _, functions, _, code in libraries:
            found[-1, name, "library"] = code, sorted(functions)
        for db in DATABASES:
            [names] = self._read(db, [["KEYS", "*"]])
            kinds = self._read(db, [["TYPE", name] for name in names])
            typed = [(n, x) for n, x in zip(names, kinds, strict=True) if x != b"none"]
            reads = [[_READS[x][0], name, *_READS[x][1:]] for name, x in typed]
            ends = self._read(db, [["PEXPIRETIME", name] for name, _ in typed])
            for (name, kind), value, end in zip(
                typed, self._read(db, reads), ends, strict=True
            ):
                found[db, name, "value"] = kind, _comparable(kind, value)
                found[db, name, "expiry ms"] = end
                for *aspect, fact in self._details(db, name, kind):
                    found[db, name, *aspect] = fact
        return found

    def _details(self, db: int, name: bytes, kind: bytes) -> Iterator[tuple[Any, ...]]:
        if kind == b"string" and self.name:
            answer = self.http(f"/v1/versions/{quote(name, safe='')}?db={db}")
            shown = [answer["merged"]] if "merged" in answer else answer["versions"]
            fields = "kind", "value", "base64", "content_type"
            forms = {repr([*map(x.get, fields)]) for x in shown if "deleted" not in x}
            yield "own versions", forms
        if kind != b"stream":
            return
        stream = _pairs(
            *self._read(db, [["XINFO", "STREAM", name, "FULL", "COUNT", 0]])
        )
        yield "last id", stream[b"last-generated-id"]
        for group in map(_pairs, stream[b"groups"]):
            of = group[b"name"]
            yield of, "last delivered", group[b"last-delivered-id"]
            yield of, "own entries read", group[b"entries-read"]
            for at, who, delivered_ms, count in group[b"pending"]:
                yield of, at, "pending", (who, count)
                yield of, at, "delivery ms", delivered_ms
            for one in map(_pairs, group[b"consumers"]):
                yield of, one[b"name"], "consumer", one[b"pel-count"]
                times = one[b"seen-time"], one.get(b"active-time")
                yield of, one[b"name"], "own times", times


def _pairs(words: list[Any]) -> dict[Any, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))


def _comparable(kind: bytes, value: Any) -> object:
    if kind == b"zset":
        return [(member, float(score)) for member, score in _pairs(value).items()]
    if kind == b"string" and value.startswith(b"HYLL"):
        return value[:8] + value[16:]  # PFCOUNT caches its estimate between these.
    return _pairs(value) if kind == b"hash" else set(value) if kind == b"set" else value


def differences(wanted: Facts, found: Facts, *, is_backup: bool) -> dict[Any, str]:
    """Return one difference of each key that has any."""
    # Other copies compute times from durations, so a stall shifts them.
    slack_ms = 0 if is_backup else 1000 * PATIENCE_S
    different = {}
    for fact in wanted | found:
        old, new = wanted.get(fact), found.get(fact)
        if old == new or (fact[-1].startswith("own") and not is_backup):
            continue
        if fact[-1].endswith(" ms") and old and new and abs(old - new) <= slack_ms:
            continue
        different[fact[:2]] = f"{fact[2:]!r:.99}: {new!r:.200}, expected {old!r:.200}"
    return different
