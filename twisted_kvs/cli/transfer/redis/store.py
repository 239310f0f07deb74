"""
A Redis or Valkey as a ``Store``.

Broadcast tracking names the changed keys, which needs neither the rights of a replica
nor a setting.  It names no database, and misses ``SWAPDB`` and the changes of consumer
groups; the counts in ``INFO commandstats`` show these.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from twisted_kvs.cli.transfer.libraries import read_libraries
from twisted_kvs.cli.transfer.loads.migration import LeftOut
from twisted_kvs.cli.transfer.redis_connection import (
    RedisSocket,
    RedisTls,
    RedisUrl,
    Refusal,
    Words,
)
from twisted_kvs.cli.transfer.stores import Key, News, SourceLost
from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge, Unanswered
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import DATABASES

from .source import FIELDS_EXPIRE, SCAN_COUNT, databases_in, fields_of, logged_in

ASK_BYTES_MAX = 32 * 2**20
"""Once the replies of one pipeline have this many bytes, the others are discarded."""
NAMES_MAX = 100_000
"""``news`` returns after the message that reaches this many names."""
_OLDEST = 6, 2
"""The first version with ``SMISMEMBER``, ``ZMSCORE`` and ``XTRIM MINID``."""
_OF_ONE_KEY = re.compile(
    "WRONGTYPE|NOGROUP|BUSYGROUP|NOPERM .*(?i:to access)|ERR (?!unknown command)"
)
_PASSES = re.compile("LOADING|BUSY |TRYAGAIN|MASTERDOWN|UNKNOWN|ERR max number")
_FLUSHES = re.compile("^cmdstat_(?:flushall|flushdb|swapdb):calls=([0-9]+)", re.M)
_INFOS = re.compile("^cmdstat_info:calls=([0-9]+)", re.M)
_GROUPS = re.compile(
    "^cmdstat_x(?:readgroup|ack|claim|autoclaim|group|setid)[^:]*:calls=([0-9]+)", re.M
)


class RedisStore:
    """One Redis server; it connects again after a failure."""

    def __init__(self, url: RedisUrl, tls: RedisTls) -> None:
        """:raises KVSError: if the server does not answer, or is of the wrong kind."""
        self._url, self._tls = url, tls
        self._links = ExitStack()
        self._link: RedisSocket | None = None
        self._listener: RedisSocket | None = None
        self._is_watched = self._is_source = self._has_field_ttls = False
        self._selected = 0
        self._used: set[int] = set()
        """The databases in which a changed name is looked up."""
        self._run_id = self._upset = ""
        self._counts: tuple[list[str], list[str]] | None = None
        self._asked = 0
        """The calls of INFO; fewer show that the other counts were reset."""
        with self._connected():
            info = self._info(b"default")
        fields = fields_of(info)
        version = tuple(map(int, re.findall("[0-9]+", fields.get("redis_version", ""))))
        if fields.get("cluster_enabled") == "1" or version < _OLDEST:
            self.close()
            raise BadRequest(
                f"--follow and --verify need a Redis 6.2 or later, or Valkey, without "
                f"cluster mode; {url} has version {fields.get('redis_version')}, and "
                f"cluster_enabled:{fields.get('cluster_enabled', 0)}"
            )
        self.has_exact_expiry = version >= (7,)
        self._evicted = fields.get("evicted_keys")

    def __str__(self) -> str:
        return f"Redis at {self._url}"

    def ask(self, db: int, commands: Sequence[Words], *, writes: bool) -> list[Any]:
        replies: list[Any] = []
        self._used.add(db)
        with self._connected(db) as link:
            limit = link.received + ASK_BYTES_MAX
            for words, reply in zip(commands, link.pipeline(commands), strict=True):
                if isinstance(reply, Refusal) and not _OF_ONE_KEY.match(reply.message):
                    raise _error(link, words[0], reply)
                is_kept = link.received <= limit or isinstance(reply, int | Refusal)
                replies.append(reply if is_kept else TooLarge("the value is too large"))
        return replies

    def scan(self, db: int, cursor: str) -> tuple[list[bytes], str]:
        # A server may have fewer databases.
        if not cursor and f"\ndb{db}:" not in self._info(b"keyspace"):
            return [], ""
        with self._connected(db) as link:
            page = _ask(link, b"SCAN", (cursor or "0").encode(), b"COUNT", SCAN_COUNT)
            following, names = page
            return names, "" if following == b"0" else following.decode()

    def delivered(self, key: Key, group: bytes, last: int) -> int:
        return last

    def libraries(self) -> list[Library] | None:
        found = self._libraries()
        readable = [one for one in found if isinstance(one, Library)]
        return readable if readable == found else None

    def _libraries(self) -> list[Library | LeftOut]:
        with self._connected() as link:
            return list(read_libraries(link, self._info(b"server", b"memory")))

    def put_libraries(self, libraries: list[Library]) -> None:
        with self._connected() as link:
            # First, as a function may have moved to another library.
            list(link.pipeline([Library(x.name, None).command() for x in libraries]))
            # Of two libraries with the same function, the later one must get it.
            loads = [one.command() for one in reversed(libraries) if one.code]
            replies = list(link.pipeline(loads))
        for reply in replies:
            if isinstance(reply, Refusal):
                raise _error(link, b"FUNCTION", reply)

    def has_field_ttls(self) -> bool:
        return self._has_field_ttls

    def watch(self, *, is_source: bool = True) -> None:
        with self._connected():
            self._listen()
        self._is_watched, self._is_source = True, is_source
        self.news()

    def news(self) -> News:
        with self._connected():
            names, is_all = self._changed_names()
            # After the names, so that it has the database of each that still exists.
            info = self._info(b"keyspace", b"commandstats")
        self._used.update(map(int, re.findall("^db([0-9]+):", info, re.MULTILINE)))
        counts = _FLUSHES.findall(info), _GROUPS.findall(info)
        before, self._counts = self._counts or counts, counts
        asked, self._asked = self._asked, sum(map(int, _INFOS.findall(info)))
        if self._asked < asked:
            self._upset = self._upset or f"{self} has reset its statistics"
        elif counts[0] != before[0]:
            self._upset = f"{self} was flushed, or has swapped databases"
        upset, self._upset = self._upset, ""
        wanted = (
            range(DATABASES) if self._url.database is None else [self._url.database]
        )
        keys = [(db, name) for db in wanted if db in self._used for name in names]
        groups = counts[1] != before[1] or "cmdstat_" not in info
        return News(keys, is_all, groups, upset)

    def settle(self) -> list[LeftOut]:
        found = *databases_in(self._url, self._info(b"default")), *self._libraries()
        return [one for one in found if isinstance(one, LeftOut)]

    def evictions(self) -> str:
        if fields_of(self._info(b"stats")).get("evicted_keys") == self._evicted:
            return ""
        return f"{self} has evicted keys meanwhile; raise its maxmemory"

    def close(self) -> None:
        self._links.close()
        self._link = self._listener = None

    @contextmanager
    def _connected(self, db: int | None = None) -> Iterator[RedisSocket]:
        """Yield the connection for commands; close all if its user fails."""
        try:
            link = self._link or self._connect()
            if db not in (None, self._selected):
                _ask(link, b"SELECT", b"%d" % (db or 0))
                self._selected = db or 0
            yield link
        except (TypeError, ValueError):
            self.close()
            raise BadRequest(f"{self._url} does not answer as Redis does") from None
        except BaseException:
            self.close()
            raise

    def _connect(self) -> RedisSocket:
        link, info = self._log_in()
        self._link, self._selected = link, 0
        run_id = fields_of(info).get("run_id", "")
        if self._run_id not in ("", run_id):
            self._upset = f"{self} has restarted, or another server has its address"
            if self._is_source:
                raise SourceLost.after(self._upset)
        elif self._is_watched:
            self._upset = f"the changes of {self} were not received for a while"
        if self._is_watched:
            self._listen()
        self._run_id = run_id
        return link

    def _log_in(self) -> tuple[RedisSocket, str]:
        try:
            return self._links.enter_context(logged_in(self._url, self._tls))
        except BadRequest as error:
            if _PASSES.search(str(error)):
                raise Unanswered(str(error)) from None
            raise

    def _listen(self) -> None:
        link, _ = self._log_in()
        own = b"%d" % _ask(link, b"CLIENT", b"ID")
        _ask(link, b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", own, b"BCAST")
        _ask(link, b"SUBSCRIBE", b"__redis__:invalidate")
        self._listener = link

    def _changed_names(self) -> tuple[dict[bytes, None], bool]:
        """Return the names that tracking has sent, and whether these are all."""
        names: dict[bytes, None] = {}
        if (link := self._listener) is None:
            return names, True
        # Redis sends names at the end of a turn of its event loop, maybe after the
        # reply to a PING of the same turn.  The second PING is of a later turn.
        for _ in range(2):
            mark = b"%d" % link.received
            link.send([[b"PING", mark]])
            while (message := link.receive()) != [b"pong", mark]:
                match message:
                    case [b"message", _, list() as some]:
                        names.update(dict.fromkeys(map(bytes, some)))
                    case [b"message", _, None]:
                        self._upset = f"{self} was flushed, or has swapped databases"
                    case TooLarge():
                        self._upset = f"{self} has changed very many keys at once"
                    case Refusal():
                        raise _error(link, b"PING", message)
                if len(names) >= NAMES_MAX:
                    return names, False
        return names, True

    def _info(self, *sections: bytes) -> str:
        with self._connected() as link:
            # Before 7.0, INFO takes one section.
            texts = [_ask(link, b"INFO", one) for one in sections]
            info = b"".join(texts).decode(errors="replace")
        if "# Keyspace" in info:
            self._has_field_ttls = bool(FIELDS_EXPIRE.search(info))
        return info


def _ask(link: RedisSocket, *words: bytes) -> Any:
    [reply] = link.pipeline([words])
    if isinstance(reply, Refusal):
        raise _error(link, words[0], reply)
    return reply


def _error(link: RedisSocket, command: bytes, refusal: Refusal) -> KVSError:
    error = link.refused(command, refusal)
    return Unanswered(str(error)) if _PASSES.match(refusal.message) else error
