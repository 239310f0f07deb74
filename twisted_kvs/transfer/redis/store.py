"""
A Redis or Valkey as a ``Store``: the source or the target of ``--follow``.

Redis reports the changed keys by broadcast tracking (``CLIENT TRACKING ON BCAST``),
which needs neither the rights of a replica nor a setting.  Tracking does not say in
which database a key is.  It also misses ``SWAPDB`` and the changes of consumer groups,
so ``poll`` detects these by the counts in ``INFO commandstats``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge, Unanswered
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.transfer.libraries import read_libraries
from twisted_kvs.transfer.loads.migration import LeftOut
from twisted_kvs.transfer.redis_connection import (
    RedisSocket,
    RedisTls,
    RedisUrl,
    Refusal,
    Words,
)
from twisted_kvs.transfer.stores import Key, RecentChanges, SourceLost

from .source import SCAN_COUNT, databases_in, fields_of, has_field_ttls, logged_in

ASK_BYTES_MAX = 32 * 2**20
"""Once the replies of one pipeline have this many bytes, later replies are
discarded."""
NAMES_MAX = 100_000
"""``poll`` returns after the message that reaches this many names."""
_VERSION_MIN = 6, 2
"""The first version with ``SMISMEMBER``, ``ZMSCORE`` and ``XTRIM MINID``."""
_KEY_ERRORS = re.compile(
    "WRONGTYPE|NOGROUP|BUSYGROUP|NOPERM .*(?i:to access)|ERR (?!unknown command)"
)
_TRANSIENT = re.compile("LOADING|BUSY |TRYAGAIN|MASTERDOWN|UNKNOWN|ERR max number")
_FLUSH_CALLS = re.compile("^cmdstat_(?:flushall|flushdb|swapdb):calls=([0-9]+)", re.M)
_INFO_CALLS = re.compile("^cmdstat_info:calls=([0-9]+)", re.M)
_CONSUMER_GROUP_CALLS = re.compile(
    "^cmdstat_x(?:readgroup|ack|claim|autoclaim|group|setid)[^:]*:calls=([0-9]+)", re.M
)


class RedisStore:
    """One Redis server; it connects again after a failure."""

    def __init__(self, url: RedisUrl, tls: RedisTls) -> None:
        """:raises KVSError: if the server does not answer, or is of the wrong kind."""
        self._url, self._tls = url, tls
        self._exit_stack = ExitStack()
        self._connection: RedisSocket | None = None
        self._listener: RedisSocket | None = None
        self._is_watched = self._is_source = self._has_field_ttls = False
        self._db = 0
        self._used_dbs: set[int] = set()
        """The databases in which a changed name is looked up."""
        self._run_id = self._why_reset = ""
        self._counts: tuple[list[str], list[str]] | None = None
        """The last counts of flushes, and of commands on consumer groups."""
        self._info_calls = 0
        """How often INFO was called; a decrease shows a reset of the statistics."""
        with self._connected():
            info = self._info(b"default")
        fields = fields_of(info)
        version = tuple(map(int, re.findall("[0-9]+", fields.get("redis_version", ""))))
        if fields.get("cluster_enabled") == "1" or version < _VERSION_MIN:
            self.close()
            raise BadRequest(
                f"--follow and --verify need a Redis 6.2 or later, or Valkey, without "
                f"cluster mode; {url} has version {fields.get('redis_version')}, and "
                f"cluster_enabled:{fields.get('cluster_enabled', 0)}"
            )
        self.has_exact_expiry = version >= (7,)
        self._evicted_at_start = fields.get("evicted_keys")

    def __str__(self) -> str:
        return f"Redis at {self._url}"

    def ask(self, db: int, commands: Sequence[Words], *, writes: bool) -> list[Any]:
        replies: list[Any] = []
        self._used_dbs.add(db)
        with self._connected(db) as redis:
            limit = redis.received + ASK_BYTES_MAX
            for words, reply in zip(commands, redis.pipeline(commands), strict=True):
                if isinstance(reply, Refusal) and not _KEY_ERRORS.match(reply.message):
                    raise _error(redis, words[0], reply)
                fits = redis.received <= limit or isinstance(reply, int | Refusal)
                replies.append(reply if fits else TooLarge("the value is too large"))
        return replies

    def scan(self, db: int, cursor: str) -> tuple[list[bytes], str]:
        # Skip an empty database: the server may not have it at all, and refuse SELECT.
        if not cursor and f"\ndb{db}:" not in self._info(b"keyspace"):
            return [], ""
        with self._connected(db) as redis:
            page = _ask(redis, b"SCAN", (cursor or "0").encode(), b"COUNT", SCAN_COUNT)
            new_cursor, names = page
            return names, "" if new_cursor == b"0" else new_cursor.decode()

    def delivered(self, key: Key, group: bytes, last: int) -> int:
        return last

    def libraries(self) -> list[Library] | None:
        items = self._libraries()
        readable = [one for one in items if isinstance(one, Library)]
        return readable if readable == items else None

    def _libraries(self) -> list[Library | LeftOut]:
        with self._connected() as redis:
            return list(read_libraries(redis, self._info(b"server", b"memory")))

    def put_libraries(self, libraries: list[Library]) -> None:
        with self._connected() as redis:
            # Delete first, since a function may have moved to another library.
            list(redis.pipeline([Library(x.name, None).command() for x in libraries]))
            # Load in reverse: of two libraries with one function, the later wins.
            loads = [one.command() for one in reversed(libraries) if one.code]
            replies = list(redis.pipeline(loads))
        for reply in replies:
            if isinstance(reply, Refusal):
                raise _error(redis, b"FUNCTION", reply)

    def has_field_ttls(self) -> bool:
        return self._has_field_ttls

    def watch(self, *, is_source: bool = True) -> None:
        with self._connected():
            self._listen()
        self._is_watched, self._is_source = True, is_source
        self.poll()

    def poll(self) -> RecentChanges:
        with self._connected():
            names, is_complete = self._changed_names()
            # Read INFO after the names, so that it lists the database of each name that
            # still exists.
            info = self._info(b"keyspace", b"commandstats")
        self._used_dbs.update(map(int, re.findall("^db([0-9]+):", info, re.MULTILINE)))
        counts = _FLUSH_CALLS.findall(info), _CONSUMER_GROUP_CALLS.findall(info)
        old_flushes, old_group_calls = self._counts or counts
        flushes, group_calls = self._counts = counts
        old_calls = self._info_calls
        self._info_calls = sum(map(int, _INFO_CALLS.findall(info)))
        if self._info_calls < old_calls:
            self._why_reset = self._why_reset or f"{self} has reset its statistics"
        elif flushes != old_flushes:
            self._why_reset = f"{self} was flushed, or has swapped databases"
        reset_reason, self._why_reset = self._why_reset, ""
        only_db = self._url.database
        dbs = range(DATABASES) if only_db is None else [only_db]
        keys = [(db, name) for db in dbs if db in self._used_dbs for name in names]
        groups = group_calls != old_group_calls or "cmdstat_" not in info
        return RecentChanges(keys, is_complete, groups, reset_reason)

    def catch_up(self) -> list[LeftOut]:
        items = *databases_in(self._url, self._info(b"default")), *self._libraries()
        return [one for one in items if isinstance(one, LeftOut)]

    def evictions(self) -> str:
        if (
            fields_of(self._info(b"stats")).get("evicted_keys")
            == self._evicted_at_start
        ):
            return ""
        return f"{self} has evicted keys meanwhile; raise its maxmemory"

    def close(self) -> None:
        self._exit_stack.close()
        self._connection = self._listener = None

    @contextmanager
    def _connected(self, db: int | None = None) -> Iterator[RedisSocket]:
        """Yield the connection for commands; on an error, close all connections."""
        try:
            redis = self._connection or self._connect()
            if db not in (None, self._db):
                _ask(redis, b"SELECT", b"%d" % (db or 0))
                self._db = db or 0
            yield redis
        except (TypeError, ValueError):
            self.close()
            raise BadRequest(f"{self._url} does not answer as Redis does") from None
        except BaseException:
            self.close()
            raise

    def _connect(self) -> RedisSocket:
        redis, info = self._log_in()
        self._connection, self._db = redis, 0
        self._has_field_ttls = has_field_ttls(redis, info)
        run_id = fields_of(info).get("run_id", "")
        if self._run_id not in ("", run_id):
            self._why_reset = f"{self} has restarted, or another server has its address"
            if self._is_source:
                raise SourceLost.after(self._why_reset)
        elif self._is_watched:
            self._why_reset = f"the changes of {self} were not received for a while"
        if self._is_watched:
            self._listen()
        self._run_id = run_id
        return redis

    def _log_in(self) -> tuple[RedisSocket, str]:
        try:
            return self._exit_stack.enter_context(logged_in(self._url, self._tls))
        except BadRequest as error:
            if _TRANSIENT.search(str(error)):
                raise Unanswered(str(error)) from None
            raise

    def _listen(self) -> None:
        redis, _ = self._log_in()
        client_id = b"%d" % _ask(redis, b"CLIENT", b"ID")
        _ask(redis, b"CLIENT", b"TRACKING", b"ON", b"REDIRECT", client_id, b"BCAST")
        _ask(redis, b"SUBSCRIBE", b"__redis__:invalidate")
        self._listener = redis

    def _changed_names(self) -> tuple[dict[bytes, None], bool]:
        """
        Return the key names that tracking has sent, and whether no more are waiting.
        """
        names: dict[bytes, None] = {}
        if (redis := self._listener) is None:
            return names, True
        # PING twice.  Redis sends names at the end of a turn of its event loop, maybe
        # after the reply to a PING of the same turn.  The second PING arrives in a
        # later turn.
        for _ in range(2):
            mark = b"%d" % redis.received
            redis.send([[b"PING", mark]])
            while (message := redis.receive()) != [b"pong", mark]:
                match message:
                    case [b"message", _, list() as batch]:
                        names.update(dict.fromkeys(map(bytes, batch)))
                    case [b"message", _, None]:
                        self._why_reset = (
                            f"{self} was flushed, or has swapped databases"
                        )
                    case TooLarge():
                        self._why_reset = f"{self} has changed very many keys at once"
                    case Refusal():
                        raise _error(redis, b"PING", message)
                if len(names) >= NAMES_MAX:
                    return names, False
        return names, True

    def _info(self, *sections: bytes) -> str:
        with self._connected() as redis:
            # Ask for each section alone: before 7.0, INFO takes only one.
            texts = [_ask(redis, b"INFO", one) for one in sections]
            return b"".join(texts).decode(errors="replace")


def _ask(redis: RedisSocket, *words: bytes) -> Any:
    [reply] = redis.pipeline([words])
    if isinstance(reply, Refusal):
        raise _error(redis, words[0], reply)
    return reply


def _error(redis: RedisSocket, command: bytes, refusal: Refusal) -> KVSError:
    error = redis.refused(command, refusal)
    return Unanswered(str(error)) if _TRANSIENT.match(refusal.message) else error
