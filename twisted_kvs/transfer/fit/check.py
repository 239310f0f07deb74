"""
Says whether the application of a Redis fits this store, and with which settings.

Invariants: nothing is written.  The check reads no values, only the types and sizes of
a limited number of keys.  It leaves the server alone for at least half of the time.
"""

from __future__ import annotations

import math
import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from twisted_kvs.commands.channel_names import unsent_event
from twisted_kvs.commands.sequences.consumer_group import CONSUMERS_MAX, GROUPS_MAX
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.keys.databases import NAME_BYTES_MAX
from twisted_kvs.core.messages.key_events import NEVER_SENT
from twisted_kvs.core.settings import EVICTION_POLICIES, MIB, NO_EVICTION
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.resp.commands.table import COMMANDS
from twisted_kvs.runtime import clock
from twisted_kvs.transfer.libraries import read_libraries
from twisted_kvs.transfer.loads.migration import LeftOut
from twisted_kvs.transfer.redis.source import (
    TYPES,
    databases_in,
    fields_of,
    masters,
    translate_bad_replies,
)
from twisted_kvs.transfer.redis_connection import (
    RedisSocket,
    RedisTls,
    RedisUrl,
    Refusal,
)

from . import node_rates

KEYS_MAX, SCAN_S = 200_000, 30.0
"""The limits for the scan of one server, in all its databases together."""
RATE_S = 2.0
"""The least time over which the present rates are measured."""
LARGE_ITEMS = 100_000
"""
The check reports keys with more items than this.  A command that goes through so many
items keeps other writers waiting for seconds.
"""
NAMED_MAX = 3
_SCAN_COUNT = b"200"
_CALLS = re.compile(r"^cmdstat_([^:]+):calls=([1-9][0-9]*)", re.MULTILINE)
_OPERATOR_COMMANDS = re.compile(
    r"acl|bg.*|save|lastsave|debug|failover|lolwut|module|pfselftest|p?sync|replconf"
    r"|replicaof|slaveof|shutdown|config|memory|latency|commandlog|cluster|post|host"
    r"|pfdebug|restore-asking"
)
"""Commands of operators, replicas and monitoring, on which no application depends."""
_REFUSED_SUBCOMMANDS = {"function|restore"}
_LIBRARIES = {
    "Bull or BullMQ": r"[^:]+:.+:(?:meta-paused|stalled-check|marker)"
    r"|bull:.+:(?:id|meta)",
    "Sidekiq": r"stat:processed",
    "RQ": r"rq:queues",
    "Huey": r"huey\.schedule\..+",
    "arq": r"arq:in-progress:.+",
    "Laravel": r".{0,60}queues:.+:reserved",
    "Celery with chords": r"celery-taskset-meta-.+\.j",
    "Gitea": r".+_queue_unique",
    "Docket or Prefect": r"[^:]+:(?:worker-tasks|task-workers):.+"
    r"|(?:docket|prefect-server):(?:queue|stream|runs:.+)",
    "Celery": r"_kombu\.binding\..+|celery-task-meta-.+",
    "Django sessions": r".*django\.contrib\.sessions\..+",
    "Django cache": r"[^:]*:1:(?!django\.contrib\.sessions).+",
    "Channels": r"asgi:?(?:group|specific)[:.].+",
    "Dramatiq": r"dramatiq:.+",
    "PHP sessions": r"PHPREDIS_SESSION:.+",
    "Flask-Caching": r"flask_cache_.+",
    "Rack::Attack": r".*rack::attack:.+",
}
"""The known libraries, each with a regular expression for its keys."""
_MARKERS = {name: re.compile(keys) for name, keys in _LIBRARIES.items()}


@dataclass
class Fit:
    """What a check has found in all servers of a source."""

    version: str = ""
    keys: int = 0
    sampled_keys: int = 0
    memory_bytes: int = 0
    maxmemory: int = 0
    policy: str = ""
    is_cluster: bool = False
    writes_per_s: float = 0.0
    commands_per_s: float = 0.0
    mean_commands_per_s: float = 0.0
    """The mean rate since the start of the server."""
    has_statistics: bool = False
    """Whether the commands in use are known."""
    syncs_each_write: set[bool | None] = field(default_factory=set)
    """Whether each running server syncs before it answers; None if that is unknown."""
    kinds: Counter[str] = field(default_factory=Counter)
    missing: Counter[str] = field(default_factory=Counter)
    """How often the application has called each command that this store lacks."""
    left_out: dict[str, list[str]] = field(default_factory=dict)
    """The first keys that cannot be imported, by reason."""
    left_out_counts: Counter[str] = field(default_factory=Counter)
    large: list[str] = field(default_factory=list)
    """The first keys with more than ``LARGE_ITEMS`` items."""
    functions: set[str] = field(default_factory=set)
    """The names of the libraries of functions.  Only running their code would show
    whether they keep state in variables."""
    missing_events: set[str] = field(default_factory=set)
    """The keyspace events that are in use, and that no node sends."""
    has_new_events: bool = False
    """Whether the event ``new`` is turned on; at a node it is off after each start."""
    libraries: dict[str, None] = field(default_factory=dict)

    @property
    def obstacles(self) -> list[str]:
        """Why the application does not fit; empty if it does."""
        is_fast = self.writes_per_s > node_rates.WRITES_PER_S or (
            max(self.commands_per_s, self.mean_commands_per_s) > node_rates.READS_PER_S
        )
        reasons = {
            "it uses commands that are missing here": self.missing,
            "it uses keyspace events that are missing here": self.missing_events,
            "some data cannot be imported": self.left_out,
            "its load is above what one group of nodes takes": is_fast,
        }
        return [why for why, applies in reasons.items() if applies]

    @property
    def settings(self) -> list[str]:
        """The settings for the cap and its policy; empty without ``maxmemory``."""
        if not self.maxmemory:
            return []
        policy = self.policy.replace("lfu", "lru").replace("lrm", "lru")
        cap = math.ceil(max(self.maxmemory, VALUE_BYTES_MAX) / MIB)
        policy = policy if policy in EVICTION_POLICIES else NO_EVICTION
        return [f"KVS_DATA_BYTES_MAX={cap}MiB", f"KVS_EVICTION_POLICY={policy}"]

    @property
    def speed_settings(self) -> list[str]:
        """The setting for early answers, if all servers answer before they sync."""
        return ["KVS_REDIS_COMMIT_MS=50"] if self.syncs_each_write == {False} else []

    def leave_out(self, item: LeftOut) -> None:
        self.left_out_counts[item.why] += item.key_count
        if len(names := self.left_out.setdefault(item.why, [])) < NAMED_MAX:
            names.append(item.what)


def check(url: RedisUrl, tls: RedisTls, *, in_use: bool = True) -> Fit:
    """
    Examine a server, or all masters of a cluster.

    :param in_use: False if the server only holds a file, and was started for this
        check.
    """
    fit = Fit()
    for redis, info in masters(url, tls):
        with translate_bad_replies(redis.url):
            _check_server(fit, redis, info, in_use=in_use)
    return fit


def _check_server(fit: Fit, redis: RedisSocket, info: str, *, in_use: bool) -> None:
    fields = fields_of(info)
    name = "Valkey" if "valkey_version" in fields else "Redis"
    fit.version = f"{name} {fields.get(f'{name.lower()}_version', '')}"
    fit.is_cluster = fields.get("cluster_enabled") == "1"
    fit.memory_bytes += int(fields.get("used_memory", 0))
    fit.maxmemory += int(fields.get("maxmemory", 0))
    fit.policy = fields.get("maxmemory_policy", "")
    if in_use:
        # Measure before the scan, whose commands would count.
        _measure(fit, redis, fields)
        fit.syncs_each_write.add(_syncs_each_write(redis, fields))
        _check_events(fit, redis)
    for library in read_libraries(redis, info):
        if isinstance(library, LeftOut):
            fit.leave_out(library)
        else:
            fit.functions.add(library.name)
    entries = list(databases_in(redis.url, info))
    databases = [one for one in entries if isinstance(one, int)]
    for entry in entries:
        if isinstance(entry, LeftOut):
            fit.leave_out(entry)
    for db in databases:
        counts = re.findall("^keys=([0-9]+)", fields.get(f"db{db}", ""))
        fit.keys += sum(map(int, counts))
        if db:
            redis.ask(b"SELECT", b"%d" % db)
        for names in _scan(redis, fraction=1 / len(databases)):
            _check_keys(fit, redis, db, names)


def _measure(fit: Fit, redis: RedisSocket, fields: dict[str, str]) -> None:
    began, before = clock.seconds(), _calls(redis)
    time.sleep(RATE_S)
    calls = _calls(redis)
    elapsed_s = clock.seconds() - began
    fit.has_statistics = bool(calls)
    uptime_s = max(int(fields.get("uptime_in_seconds", 0)), 1)
    fit.mean_commands_per_s += int(fields.get("total_commands_processed", 0)) / uptime_s
    for name, count in calls.items():
        first = name.partition("|")[0]
        command = COMMANDS.get(first.upper().encode())
        rate = max(count - before.get(name, 0), 0) / elapsed_s
        fit.commands_per_s += rate * (name != "info")
        if command is None or name in _REFUSED_SUBCOMMANDS:
            if not any(map(_OPERATOR_COMMANDS.fullmatch, (first, name))):
                fit.missing[name.upper().replace("|", " ")] += count
        # Skip scripts: Redis also counts the commands in them.
        elif command.writes and not first.startswith(("eval", "fcall")):
            fit.writes_per_s += rate


def _syncs_each_write(redis: RedisSocket, fields: dict[str, str]) -> bool | None:
    # Ignore a replica: its settings say nothing about its master.
    if fields.get("role") != "master":
        return None
    if fields.get("aof_enabled") == "0":
        return False
    match list(redis.pipeline([[b"CONFIG", b"GET", b"appendfsync"]])):
        case [[_, b"always" | b"everysec" | b"no" as policy]]:
            return policy == b"always"
    return None


def _check_events(fit: Fit, redis: RedisSocket) -> None:
    """Look at the setting and at the subscriptions: a provider may refuse either."""
    setting, channels = redis.pipeline(
        [
            [b"CONFIG", b"GET", b"notify-keyspace-events"],
            [b"PUBSUB", b"CHANNELS", b"__keyevent@*"],
        ]
    )
    match setting:
        case [_, bytes(raw)]:
            letters = set(raw.decode("latin-1"))
            fit.missing_events |= {NEVER_SENT[one] for one in letters & {*NEVER_SENT}}
            fit.has_new_events |= "n" in letters
    for name in channels if isinstance(channels, list) else ():
        if isinstance(name, bytes) and (event := unsent_event(name)):
            fit.missing_events.add(event)


def _calls(redis: RedisSocket) -> dict[str, int]:
    [reply] = redis.pipeline([[b"INFO", b"commandstats"]])
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else ""
    return {name: int(count) for name, count in _CALLS.findall(text)}


def _scan(redis: RedisSocket, *, fraction: float) -> Iterator[list[bytes]]:
    """Yield keys of the selected database; pause as long as each batch has taken."""
    cursor, keys_left = b"0", KEYS_MAX * fraction
    until = clock.seconds() + SCAN_S * fraction
    while keys_left > 0 and (began := clock.seconds()) < until:
        page: Any = redis.ask(b"SCAN", cursor, b"COUNT", _SCAN_COUNT)
        cursor, names = page
        yield names
        if cursor == b"0":
            return
        keys_left -= len(names)
        time.sleep(clock.seconds() - began)


def _check_keys(fit: Fit, redis: RedisSocket, db: int, names: Sequence[bytes]) -> None:
    fit.sampled_keys += len(names)
    typed = []
    kinds: list[Any] = list(redis.pipeline([[b"TYPE", name] for name in names]))
    for name, kind in zip(names, kinds, strict=True):
        if isinstance(kind, Refusal):
            fit.leave_out(LeftOut.key(db, name, "this user may not read it"))
        elif len(name) > NAME_BYTES_MAX:
            why = f"the name has more than {NAME_BYTES_MAX} bytes"
            fit.leave_out(LeftOut.key(db, name, why))
        elif kind in TYPES:
            fit.kinds[kind.decode()] += 1
            typed.append((name, TYPES[kind]))
            _recognize(fit, name.decode(errors="replace"))
        elif kind != b"none":
            fit.leave_out(LeftOut.key(db, name, f"it is a {str(kind, 'latin-1')}"))
    lengths = list(redis.pipeline([[type_.measure, name] for name, type_ in typed]))
    for (name, type_), length in zip(typed, lengths, strict=True):
        if not isinstance(length, int):
            continue
        if type_.kind is ValueKind.STRING and length > VALUE_BYTES_MAX:
            why = f"the value has more than {VALUE_BYTES_MAX // MIB} MiB"
            fit.leave_out(LeftOut.key(db, name, why))
        elif type_.kind is not ValueKind.STRING and length > LARGE_ITEMS:
            fit.large += [LeftOut.key(db, name, "").what][: NAMED_MAX - len(fit.large)]
        if type_.kind is ValueKind.STREAM and not _has_few_groups(redis, name):
            fit.leave_out(LeftOut.key(db, name, "it has too many groups or consumers"))


def _has_few_groups(redis: RedisSocket, name: bytes) -> bool:
    [reply] = redis.pipeline([[b"XINFO", b"GROUPS", name]])
    groups: Any = reply if isinstance(reply, list) else []
    counts = [one[one.index(b"consumers", 2) + 1] for one in groups]
    return len(groups) <= GROUPS_MAX and max(counts, default=0) <= CONSUMERS_MAX


def _recognize(fit: Fit, name: str) -> None:
    for library, marker in _MARKERS.items():
        if marker.fullmatch(name):
            fit.libraries[library] = None
