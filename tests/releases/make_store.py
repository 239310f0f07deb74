"""
Keeps what the nodes of a release have stored, for the tests of all later releases.

``python -m tests.releases.make_store PROGRAM RELEASE`` writes three files to
``tests/releases/RELEASE/``: the data directories of a cluster of four nodes, those of
the machines that run alone or are joined by a link, and what all of them answered.
``PROGRAM`` is the directory from which Python imports the release: a checkout, an
unpacked wheel, or the ``site-packages`` of a venv.

Requests that the release refuses are printed and left out.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import count, cycle, product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote

from tests.process.asking import ask, ask_redis, leave_unread, put, status, update_view
from tests.process.harness import (
    NodeProcess,
    clean_environment,
    start_all,
    wait_serving,
    wait_until,
)
from tests.process.machines import wait_ready
from twisted_kvs.simulation.world.redis_client import RefusedCommand

ANSWERS = "answers.json"
NAMES = [f"127.0.0.1:{port}" for port in range(21_001, 21_005)]
REPLICAS, PROXY = NAMES[:3], NAMES[3]
SITES = dict(zip(NAMES, ("east", "west", "west", "west"), strict=True))
REMOVED = "127.0.0.1:21000"
"""The first member, which never runs: so all others keep their numbers, from 1."""
MERGED = "merged/", (NAMES[:1], NAMES[1:3])
"""Keys that are changed in a partition which ends, and its sides."""
SPLIT = "split/", (NAMES[:1], NAMES[3:], NAMES[1:3])
"""The same for a partition that does not end."""
REST_S = 25.0
"""By then nodes agree, and have removed deleted keys and retired unused actors."""
FAR = "99999999999"
"""In the year 5138."""
FIELD_FAR = "9999999999"
"""In the year 2286; a field cannot expire as late as a key."""
TEXT_MAX = 200
"""A longer value is represented by its hash in the answers."""
REPLY_MAX = 1000
"""The same for a reply to a Redis client."""

VALUES: tuple[object, ...] = (
    *(None, True, False, 0, -1, 1.0, 0.1, 1e300, 2**64, "", [], {}),
    *('"\\/\b\0', "\u00fc \u4e16\u754c \U0001f600", [1, [None, {"": "a"}], "b"]),
    *("0123456789" * 40_000, ["large"] * 10_000),
    "in pieces " * 250_000,
)
ODD_KEYS = (
    *("/", "a//b", "a/../b", ".", " ", "100% & more?#", '"\\', "{a}b", "k" * 200),
    *("\u00e9", "e\u0301", "\u4e16/\U0001f600" * 60),
    # Later releases have reserved these.
    *("get_partition_id", "get_all_partition_ids", "get_partition_members"),
)
BATCH = (
    {"key": "batch/json", "value": {"n": 1}},
    {"key": "batch/bytes", "base64": "AP8=", "content_type": "image/png"},
    {"key": "batch/expires", "value": "late", "expires": FAR},
    {"key": "plain/0", "deleted": True},
)
LIBRARY = "#!lua name=kept\nredis.register_function('kept', function() return 7 end)"
REDIS_WRITES: tuple[tuple[str | bytes, ...], ...] = (
    *(("SET", "redis/text", "\u00fc text"), ("SET", "redis/empty", "")),
    *(("SET", "redis/number", "10"), ("SET", "redis/quoted", '"abc"')),
    *(("SET", "redis/json", '{"a": 1}'), ("SET", "redis/bytes", b"\x80\x04\0\xff")),
    *(("SET", "redis/late", "v", "EXAT", FAR), ("SET", "redis/renewed", "v")),
    *(("EXPIREAT", "redis/renewed", FAR), ("MSET", "redis/a", "1", "redis/b", "2")),
    ("DEL", "redis/a"),
    ("FUNCTION", "LOAD", LIBRARY),
)
REDIS_READS = ("GET", "TYPE", "PEXPIRETIME")
REDIS_KEYS = sorted(
    {word for write in REDIS_WRITES for word in map(str, write) if "redis/" in word}
)
CRDT_WRITES = (
    *("INCRBY crdt/counter 7", "DECR crdt/counter", "INCRBYFLOAT crdt/float 0.25"),
    *("SET crdt/base 40", "INCRBY crdt/base 2", "INCR crdt/gone", "DEL crdt/gone"),
    *("HSET crdt/hash a 1 b 2 c 3", "HINCRBY crdt/hash a 9", "HDEL crdt/hash b"),
    *("SADD crdt/set a b c \xff", "SREM crdt/set b", "ZADD crdt/zset 1 a 2.5 b 3 c"),
    *("ZINCRBY crdt/zset 4 a", "ZREM crdt/zset c", f"EXPIREAT crdt/hash {FAR}"),
    *(f"EXPIREAT crdt/counter {FAR}", f"EXPIREAT crdt/set {FAR}", "PERSIST crdt/set"),
    *("SADD crdt/expired a", "PEXPIRE crdt/expired 500", "SET \xff\0 bytes"),
    *("3:SET redis/text other", "3:INCR crdt/counter", "15:HSET crdt/hash in 15"),
    f"15:EXPIREAT crdt/hash {FAR}",
    *("RPUSH list/short a b c d", "LPUSH list/short \xff", "RPOP list/short"),
    *("LSET list/short 1 A", "LINSERT list/short BEFORE c x"),
    *(f"EXPIREAT list/short {FAR}", "RPUSH list/gone a", "LPOP list/gone"),
    "RPUSH list/long " + " ".join(f"element-{n:032}" for n in range(2000)),
    *("LPOP list/long 70", "LREM list/long 1 element-" + f"{1000:032}"),
    *("LMOVE list/long list/moved LEFT RIGHT", "XADD stream/short 1-1 a 1 b 2"),
    *("XADD stream/short 2-0 c \xff", "XADD stream/short 3-0 d 4"),
    "XDEL stream/short 3-0",
    *(f"XADD stream/long {n}-0 field {n:0500}" for n in range(1, 150)),
    *("XTRIM stream/long MAXLEN 140", "PFADD crdt/visitors a b c"),
    "HSET paged/hash " + " ".join(f"f{n} {n}" for n in range(1000)),
    "SADD paged/set " + " ".join(f"m{n}" for n in range(1000)),
    "ZADD paged/zset " + " ".join(f"{n % 97}.5 m{n}" for n in range(1000)),
    "SADD paged/gone " + " ".join(f"m{n}" for n in range(300)),
    *("HINCRBY paged/hash f1 9", "HDEL paged/hash f2", "SREM paged/set m2"),
    *("ZPOPMIN paged/zset 5", f"EXPIREAT paged/set {FAR}", "DEL paged/gone"),
    *(f"XGROUP CREATE stream/long {name} 0" for name in ("many", "few", "gone")),
    # So many pending entries are rows; the few of the short stream stay in its head.
    "XREADGROUP GROUP many ann COUNT 135 STREAMS stream/long >",
    "XREADGROUP GROUP few bob COUNT 3 STREAMS stream/long >",
    *("XACK stream/long many 11-0", "XCLAIM stream/long many bob 0 12-0 JUSTID"),
    *("XGROUP CREATECONSUMER stream/long few idle", "XGROUP DESTROY stream/long gone"),
    *("XGROUP SETID stream/long few 100-0", "XGROUP CREATE stream/short g 0"),
    "XREADGROUP GROUP g ann COUNT 1 STREAMS stream/short >",
    *("XGROUP CREATE stream/empty g $ MKSTREAM", "INCR id/jobs", "INCR id/jobs"),
    "SETRANGE pieces/bytes 2500000 \xff",
    # While a member is away, this value is freed and its row is hidden.
    f"SET freed/expired {'x' * 5000} PX 400",
    # TTLs of fields (R63), in a whole hash and in one that has pages.
    "HSET ttl/whole " + " ".join(f"f{n} {n}" for n in range(8)),
    "HSET ttl/paged " + " ".join(f"f{n} {n}" for n in range(1000)),
    *(
        text.format(key=key)
        for key in ("ttl/whole", "ttl/paged")
        for text in (
            f"HEXPIREAT {{key}} {FIELD_FAR} FIELDS 4 f0 f1 f2 f3",
            *("HPERSIST {key} FIELDS 1 f1", "HINCRBY {key} f2 5"),
            f"HSETEX {{key}} EXAT {FIELD_FAR} FIELDS 1 new v",
            "HPEXPIRE {key} 300 FIELDS 1 f4",
        )
    ),
    f"HSETEX ttl/only EXAT {FIELD_FAR} FIELDS 1 f v",
    "HSETEX ttl/expired PX 500 FIELDS 1 f v",
    # The store notes the length of a long text (R64).
    "SET text/long " + '"quoted"' * 4000,
    *("5:SET flushed/text v", "5:HSET flushed/hash a 1", "5:RPUSH flushed/list a"),
)
"""CRDTs, names of any bytes and other databases; see ``parse_command``."""
SIDE_WRITES = (
    *("INCRBY crdt/counter 1{side}0", "HINCRBY crdt/hash a 100", "3:INCR crdt/counter"),
    *("HSET crdt/hash {side} v", "SADD crdt/set {side}", "ZINCRBY crdt/zset 1 b"),
    *("RPUSH list/short {side}", "LPUSH list/long {side}"),
    *("XADD stream/short * side {side}", "PFADD crdt/visitors {side}"),
    *("HINCRBY paged/hash f1 100", "HDEL paged/hash f1{side}", "INCR id/jobs"),
    *("ZINCRBY paged/zset 1 m7", "RPUSH list/late {side}a {side}b"),
    # Enough to split pages, in another way on each side.
    "SADD paged/set " + " ".join(f"{{side}}-{n}" for n in range(500)),
    "XREADGROUP GROUP many side{side} COUNT 1 STREAMS stream/long >",
    "XACK stream/long many 2{side}-0",
    "HEXPIREAT ttl/whole 999999990{side} FIELDS 2 f3 f5",
    "HEXPIREAT ttl/paged 999999990{side} FIELDS 2 f3 f5",
    # A clear stays in the store while a member is away (R65).
    *("5:SET flushed/text {side}", "5:FLUSHDB", "5:SET flushed/after{side} v"),
)
"""Each side of each partition sends them, with a number of its own."""
_FIELDS = "f0 f1 f2 f3 f4 f5 new"
CRDT_READS = (
    *(f"GET crdt/{name}" for name in ("counter", "float", "base", "gone")),
    *(f"PEXPIRETIME crdt/{name}" for name in ("counter", "hash", "set", "expired")),
    *("HGETALL crdt/hash", "SMEMBERS crdt/set", "ZRANGE crdt/zset 0 -1 WITHSCORES"),
    *("GET \xff\0", "3:GET redis/text", "3:GET crdt/counter", "15:HGETALL crdt/hash"),
    "15:PEXPIRETIME crdt/hash",
    *(f"LRANGE list/{name} 0 -1" for name in ("short", "long", "moved", "gone")),
    *("LLEN list/long", "LINDEX list/long 1000", "PEXPIRETIME list/short"),
    *("XRANGE stream/short - +", "XRANGE stream/long - +", "XLEN stream/long"),
    *("PFCOUNT crdt/visitors", "HLEN paged/hash", "SCARD paged/set"),
    # The order of HGETALL and SMEMBERS depends on how pages were merged.
    "HMGET paged/hash " + " ".join(f"f{n}" for n in range(200)),
    *("SORT_RO paged/set ALPHA", "SCARD paged/gone"),
    *("PEXPIRETIME paged/set", "ZRANGE paged/zset 0 -1 WITHSCORES"),
    *("ZRANK paged/zset m7", "XPENDING stream/long many", "XPENDING stream/long few"),
    *(f"XINFO GROUPS stream/{name}" for name in ("long", "short", "empty")),
    *("XPENDING stream/short g", "GET id/jobs", "GET pieces/bytes"),
    *("GET freed/expired", "FCALL kept 0", "4:DBSIZE", "HGETALL cache/hash"),
    *("EXISTS bulk/0", "EXISTS ttl/expired", "HGETALL ttl/only", "HLEN ttl/paged"),
    *(f"HMGET ttl/{name} {_FIELDS}" for name in ("whole", "paged")),
    *(f"HPEXPIRETIME ttl/{name} FIELDS 7 {_FIELDS}" for name in ("whole", "paged")),
    *("LRANGE list/late 0 -1", "DBSIZE", "3:DBSIZE", "15:DBSIZE"),
    *("STRLEN text/long", "5:DBSIZE", "5:GET flushed/text", "5:HLEN flushed/hash"),
    *("5:LLEN flushed/list", *(f"5:GET flushed/after{side}" for side in range(5))),
)
CACHED = [f"cache/{number:02}" for number in range(20)]
"""Keys that expire in this order, before all others.  The first ones are evicted."""
CACHED_BYTES = 100_000
BULK = [f"bulk/{number}" for number in range(40)]
"""Enough keys for one bulk seal (R9)."""
UNDELIVERED = "list/undelivered"
"""A list whose element was popped for a client that never read it (R43)."""
WITH_GROUPS, ASSUMING = "127.0.0.1:21021", "127.0.0.1:21041"
FORGETTING, ABSENT = "127.0.0.1:21061", "127.0.0.1:21062"
EARLY, WITHOUT_VIEW = "127.0.0.1:21081", "127.0.0.1:21101"
SINGLES = {
    WITH_GROUPS: {"KVS_GROUPS": "4", "K": "1", "VIEW": WITH_GROUPS},
    ASSUMING: {"K": "1", "VIEW": f"{ASSUMING},{REMOVED}"},
    FORGETTING: {
        "K": "1",
        "VIEW": f"{FORGETTING},{ABSENT}",
        "KVS_VALUE_BYTES_MAX": "3MiB",
        "KVS_DATA_BYTES_MAX": "4MiB",
        "KVS_EVICTION_POLICY": "volatile-ttl",
    },
    EARLY: {
        "K": "1",
        "VIEW": EARLY,
        "KVS_REDIS_COMMIT_MS": "500",
        "KVS_MAJORITY_KEYS": "majority/*",
    },
    WITHOUT_VIEW: {},
}
"""Settings of a machine with groups, and of a node whose other member never starts: it
only assumes its protocol version (R29).  The third has a cap, and forgets evictions
because its other member has gone (R46).  The fourth has voted (R53), and is killed
while some commits (R62) and an early answer (R55) are not in its database.  The fifth
has no view."""
OFFICE, SHOP = "127.0.0.1:21121", "127.0.0.1:21141"
LINK_FILE = "kvs-data/shop37.link"
LINKED = {
    OFFICE: {"K": "1", "VIEW": OFFICE},
    SHOP: {"K": "1", "VIEW": SHOP, "KVS_LINK": LINK_FILE, "KVS_SECRET": "5" * 32},
}
"""Settings of a head office and its shop."""
LINK_WRITES = {
    OFFICE: (
        *("SET price:{word} 1", "RPUSH price:history {word}"),
        "LPUSH shop37:jobs {word}",
    ),
    SHOP: ("SET sale:{word} 1", "LPUSH orders {word}"),
}
"""Each end sends them twice: with the word ``sent`` while the link is live, and with
``waiting`` while the other end is down."""
MIRRORED_LIST = "LRANGE price:history 0 -1"
"""The shop stores this list with the mark of a copy."""
LINK_CHANGE_FOR_ALL = "--pull news:"
LINK_CHANGE = "--pull menu: --as {shop}:menu: --quota 100MiB"
"""What head office changes later, so that both ends store a setup."""
REDIS_OFFSET = 10
"""From the port of a node to its port for Redis clients."""
STATUS = ("version_vector", "clock", "floor", "versions", "view", "numbers")


def summarize(read: Mapping[str, Any], listed: Mapping[str, Any]) -> dict[str, Any]:
    """
    Return what all later releases must answer about a key.

    :param read: the answer to a GET.
    :param listed: the answer to a request for all versions, if there is one.
    """
    kept = {name: read[name] for name in ("timestamp", "node_id") if name in read}
    if "value" in read:
        kept["value"] = _text(read["value"])
    if "versions" in listed:
        kept["versions"] = [
            f"{version['dot']} {version['timestamp']} {_text(version.get('value'))}"
            for version in listed["versions"]
        ]
    return kept


def _text(value: object) -> str:
    # Not the value itself, because 1, 1.0 and True are equal.
    text = json.dumps(value)
    return text if len(text) < TEXT_MAX else hashlib.sha256(text.encode()).hexdigest()


def parse_command(text: str) -> tuple[int, list[bytes]]:
    """Return database and words of ``3:GET key``; each character stands for a byte."""
    name, *arguments = text.encode("latin-1").split(b" ")
    database, _, name = name.rpartition(b":")
    return int(database or 0), [name, *arguments]


def send_command(name: str, text: str) -> str:
    """Send a command to the Redis port of a node, and ``represent`` its reply."""
    database, words = parse_command(text)
    return represent(_ask_owner(name, *words, db=database))


def represent(reply: object) -> str:
    """Return the ``repr`` of a reply to a Redis client, or its hash if it is long."""
    text = repr(reply)
    return text if len(text) < REPLY_MAX else hashlib.sha256(text.encode()).hexdigest()


def _ask_owner(name: str, *words: str | bytes, db: int = 0) -> object:
    """Send a command to a machine, and follow ``MOVED`` to the group of its key."""
    reply = ask_redis(_redis_port(name), *words, db=db)
    if isinstance(reply, RefusedCommand) and str(reply).startswith("MOVED"):
        return ask_redis(int(str(reply).rpartition(":")[2]), *words, db=db)
    return reply


def read_redis(name: str) -> dict[str, str]:
    """Return what a node replies to the reads of Redis clients, by command."""
    plain = [f"{read} {key}" for read, key in product(REDIS_READS, REDIS_KEYS)]
    return {text: send_command(name, text) for text in (*plain, *CRDT_READS)}


def write_redis(names: Sequence[str]) -> None:
    """Send the writes of Redis clients, to these nodes in turn."""
    turns = cycle(names)
    for write in REDIS_WRITES:
        print(*write, _ask_owner(next(turns), *write))
    for text in CRDT_WRITES:
        print(ascii(text[:80]), send_command(next(turns), text))


def prepare_node(directory: Path, name: str, **settings: str) -> NodeProcess:
    """Return a node with a Redis port, not started yet."""
    listen = f"tcp:{_redis_port(name)}:interface=127.0.0.1"
    given = {"IPPORT": name, "KVS_REDIS_LISTEN": listen, "KVS_ID_KEYS": "id/*"}
    return NodeProcess(directory, given | settings)


def record_singles(directory: Path, program: str) -> dict[str, object]:
    """Fill the stores of ``SINGLES``, and return the replies of each."""
    replies: dict[str, object] = {}
    for name, settings in SINGLES.items():
        node = prepare_node(directory, name, PYTHONPATH=program, **settings)
        try:
            node.start()
            wait_ready(node)
            if name == FORGETTING:
                _meet_once(node)
            write_redis([name])
            wait_until("a key has expired", partial(_has_expired, name))
            if name == FORGETTING:
                _overfill(name)
            if name == EARLY:
                replies[name] = _answer_early(name)
                continue
            replies[name] = read_redis(name)
            node.stop()
        finally:
            node.discard()
    return replies


def record_link(directory: Path, program: str) -> dict[str, object]:
    """
    Fill the stores of ``LINKED``; each ends with writes that the other one lacks.

    :returns: the shop's setup, as head office shows it.
    """

    def run(words: str) -> bytes:
        return subprocess.check_output(
            [sys.executable, "-m", "twisted_kvs", *words.split()],
            env=clean_environment({"PYTHONPATH": program}),
            cwd=directory,
        )

    rules = "--pull price: --push sale: --send orders --receive jobs"
    file = run(f"link add shop37 {rules} --office {OFFICE} --days 3650 --auth-file=")
    (directory / LINK_FILE).write_bytes(file)
    nodes = [
        prepare_node(directory, name, PYTHONPATH=program, **settings)
        for name, settings in LINKED.items()
    ]
    try:
        start_all(nodes)
        for node in nodes:
            wait_ready(node)
            _trade(node.name, "sent")
        wait_until("the link has sent everything", partial(has_traded, "sent"), REST_S)
        run(f"link set --all {LINK_CHANGE_FOR_ALL} --node {OFFICE}")
        run(f"link set shop37 {LINK_CHANGE} --node {OFFICE}")
        wait_until("the shop follows", partial(follows_change, "sent"), 3 * REST_S)
        wait_until("it reports", lambda: read_setup()["setup"] == "latest", 3 * REST_S)
        setup = read_setup()
        for node in nodes:
            node.stop()
        for node in nodes:
            start_all([node])
            wait_ready(node)
            _trade(node.name, "waiting")
            node.kill()
    finally:
        for node in nodes:
            node.discard()
    return setup


def read_setup() -> dict[str, object]:
    """Return what head office shows of the shop's setup."""
    answer = ask(OFFICE, "GET", "/kvs/links").fields
    [link] = answer["links"]
    setup = {name: link[name] for name in ("setup", "quota", "allow", "office")}
    return setup | {"for_all": answer["for_all"]}


def follows_change(word: str) -> bool:
    """Write under the rule of ``LINK_CHANGE``; whether the shop has this key."""
    send_command(OFFICE, f"SET shop37:menu:{word} 1")
    return send_command(SHOP, f"EXISTS menu:{word}") == "1"


def _trade(name: str, word: str) -> None:
    for text in LINK_WRITES[name]:
        print(text, send_command(name, text.format(word=word)))


def has_traded(*words: str) -> bool:
    """Whether the writes with these words, and no others, have crossed the link."""
    newest_first = [word.encode() for word in reversed(words)]
    expected = (
        (SHOP, "EXISTS " + " ".join(f"price:{x}" for x in words), len(words)),
        (OFFICE, "EXISTS " + " ".join(f"shop37:sale:{x}" for x in words), len(words)),
        (SHOP, "LRANGE jobs 0 -1", newest_first),
        (OFFICE, "LRANGE orders 0 -1", newest_first),
        (SHOP, "LLEN orders", 0),
        (OFFICE, "LLEN shop37:jobs", 0),
    )
    return all(send_command(at, text) == represent(x) for at, text, x in expected)


def _answer_early(name: str) -> dict[str, str]:
    """Write a majority key, then keys that only the log has; return replies."""
    send_command(name, "SET majority/lock held")
    replies = read_redis(name)
    replies["GET majority/lock"] = send_command(name, "GET majority/lock")
    for number in range(3):
        # An answer over HTTP is never early, so each write is a commit.
        assert put(name, f"log/{number}", "committed").status == 201
        replies[f"GET log/{number}"] = represent(b"committed")
    replies["DBSIZE"] = send_command(name, "DBSIZE")
    # These come last: a read such as DBSIZE would wait for their commit.
    send_command(name, "14:SET journal/only kept")
    send_command(name, "SET log/0 early")
    return replies | {"14:GET journal/only": "b'kept'", "GET log/0": "b'early'"}


def _meet_once(node: NodeProcess) -> None:
    """Run the other member of a node until that node serves."""
    with TemporaryDirectory() as place:
        settings = SINGLES[node.name] | {"PYTHONPATH": node.settings["PYTHONPATH"]}
        other = prepare_node(Path(place), ABSENT, **settings)
        try:
            start_all([other])
            wait_serving(node.name)
        finally:
            other.discard()


def _overfill(name: str) -> None:
    """Write until the tombstones of evictions take so much that they are forgotten."""
    for number in range(4000):
        send_command(name, f"SET {number:0900} v EX 1000000000")
    wait_until("it forgets", lambda: status(name)["data"]["bypassed"], 10 * REST_S)


def _can_pop(name: str) -> bool:
    return send_command(name, "LPOP list/none") == "None"


def _has_expired(name: str) -> bool:
    keys = "crdt/expired", "freed/expired", "ttl/expired"
    return all(send_command(name, f"EXISTS {key}") == "0" for key in keys)


def list_plans(sides: int) -> list[str]:
    """
    Return all combinations of a write, a delete and nothing on each side.

    With ``-wd``, the first side does nothing, the second writes, the third deletes.
    """
    return ["".join(plan) for plan in product("wd-", repeat=sides)]


class Recording:
    """Four nodes, and what they answered."""

    def __init__(self, directory: Path, program: str) -> None:
        """Prepare the nodes."""
        given = {"K": "3", "VIEW": ",".join([REMOVED, *NAMES]), "PYTHONPATH": program}
        given["KVS_VALUE_BYTES_MAX"] = "3MiB"
        self.nodes = [
            prepare_node(directory, name, KVS_SITE=SITES[name], **given)
            for name in NAMES
        ]
        self._sides = count()
        self.keys: dict[str, None] = {}
        self.payload = ""
        """Of the last answer to a write."""
        self.early_payload = ""
        """From before the first partition."""
        self.stores: dict[str, object] = {}
        """By node: its status, payloads of clients, and its answer about each key."""

    def record(self) -> None:
        """Store everything that the release can store; leave no node running."""
        self.run(*NAMES)
        update_view(PROXY, "remove", REMOVED)
        for name in REPLICAS:
            wait_serving(name)
        self.fill()
        self.early_payload = self.payload
        self.split(*MERGED)
        self.trim_after_merge(MERGED[1][-1])
        self.merge()
        seals = count_seals()
        ask_redis(_redis_port(PROXY), "DEL", *BULK)
        self.delete(PROXY, "plain/2")
        wait_until("the delete is sealed", lambda: count_seals() > seals)
        self.wait_equal(REPLICAS)
        # This kills the nodes before they drop the seal, two seconds later.
        self.split(*SPLIT)
        self.pop_undelivered(SPLIT[1][-1])

    def trim_after_merge(self, side: Sequence[str]) -> None:
        """Read a list at these nodes, and trim it once it has late elements (R49)."""
        print(send_command(side[0], "LRANGE list/late 0 -1"))
        start_all(node for node in self.nodes if node.name not in side)
        self.wait_equal(REPLICAS)
        for text in "LTRIM list/late 3 -1", "LRANGE list/late 0 -1":
            print(text, send_command(side[0], text))

    def pop_undelivered(self, side: Sequence[str]) -> None:
        """Kill the nodes, of which these run, while they store the receipt of a pop."""
        port = _redis_port(side[0])
        with leave_unread(port, "LPOP", UNDELIVERED):
            wait_until("it is popped", lambda: not ask_redis(port, "LLEN", UNDELIVERED))
            self.keep_answers(side)
            self.kill()

    def evict(self, name: str) -> None:
        """Restart a node that runs alone, with a cap below the size of its data."""
        [node] = [node for node in self.nodes if node.name == name]
        cap = status(name)["data"]["bytes"] - CACHED_BYTES
        uncapped = dict(node.settings)
        node.settings |= {
            "KVS_DATA_BYTES_MAX": str(cap),
            "KVS_EVICTION_POLICY": "volatile-ttl",
        }
        self.run(name)
        node.settings = uncapped
        wait_until("keys are evicted", lambda: status(name)["data"]["bytes"] < cap)
        time.sleep(1)  # The node goes on to somewhat below the cap.

    def merge(self) -> None:
        """Run all nodes until they agree, and have removed deleted keys."""
        self.run(*NAMES)
        time.sleep(REST_S)
        # A busy machine needs longer.
        wait_until("deleted keys are removed", self._is_compacted, 10 * REST_S)

    def _is_compacted(self) -> bool:
        paths = (_path(key, "/v1/versions/") for key in self.keys)
        antichains = [ask(NAMES[0], "GET", x).fields.get("versions") for x in paths]
        return not any(x and all(one.get("deleted") for one in x) for x in antichains)

    def run(self, *names: str) -> None:
        """Kill all nodes, and start these."""
        self.kill()
        start_all(node for node in self.nodes if node.name in names)

    def kill(self) -> None:
        """End all nodes, as ``kill -9`` does."""
        for node in self.nodes:
            node.discard()

    def put(self, name: str, key: str, value: object, **headers: str) -> None:
        """Write a key, without a payload."""
        self.keys[key] = None
        self._change(name, "PUT", _path(key), {"val": value}, headers)

    def delete(self, name: str, key: str) -> None:
        """Delete a key, with the payload of the last answer."""
        self._change(name, "DELETE", _path(key), {"causal_payload": self.payload})

    def _change(
        self,
        name: str,
        method: str,
        path: str,
        fields: Mapping[str, object],
        headers: Mapping[str, str] = {},
    ) -> None:
        body = json.dumps(fields, ensure_ascii=False).encode()
        headers = {"Content-Type": "application/json", **headers}
        answer = ask(name, method, path, body=body, headers=headers)
        if answer.status < 300:
            self.payload = answer.payload
        else:
            print(f"{method} {path} at {name}: {answer.status} {answer.fields['msg']}")

    def fill(self) -> None:
        """Write keys of all kinds, through all nodes."""
        plain = [f"plain/{number}" for number in range(8)]
        # Overwritten twice, through other nodes.
        for number, key in enumerate([*plain, *plain[1:], *plain[2:], *ODD_KEYS]):
            self.put(NAMES[number % 4], key, number)
        for number, value in enumerate(VALUES):
            self.put(NAMES[number % 4], f"value/{number}", value)
        self.delete(PROXY, "plain/1")
        for prefix, sides in (MERGED, SPLIT):
            for plan in list_plans(len(sides)):
                self.put(NAMES[1], prefix + plan, "by all")
        self.put(PROXY, "repeated", 1, **{"Idempotency-Key": "a"})
        self.put(PROXY, "repeated", 1, **{"Idempotency-Key": "a"})
        self.put(PROXY, "expires/soon", 1, **{"KVS-TTL": "1"})
        self.put(PROXY, "expires/late", 1, **{"KVS-TTL": "1000000000"})
        self.keys |= {str(write["key"]): None for write in BATCH}
        self._change(NAMES[1], "POST", "/v1/batch", {"writes": BATCH})
        for number, key in enumerate(CACHED):
            ttl = {"KVS-TTL": str(100_000_000 + 1000 * number)}
            self.put(NAMES[1], key, "x" * CACHED_BYTES, **ttl)
        self.keys |= dict.fromkeys(REDIS_KEYS)
        # At one site, so that the commands have one order.
        write_redis(NAMES[1:])
        # The hash is evicted first, with a deferred delete (R45).
        for text in "HSET cache/hash a 1", "EXPIRE cache/hash 99000000":
            send_command(NAMES[1], text)
        send_command(NAMES[1], "MSET " + " ".join(f"{key} v" for key in BULK))
        ask_redis(_redis_port(PROXY), "RPUSH", UNDELIVERED, "x" * CACHED_BYTES)
        self.wait_equal(REPLICAS)

    def split(self, prefix: str, sides: Sequence[Sequence[str]]) -> None:
        """Let each side run alone and change keys; keep what its nodes answer."""
        for turn, side in enumerate(sides):
            self.run(*side)
            for plan in list_plans(len(sides)):
                if plan[turn] == "w":
                    self.put(side[-1], prefix + plan, f"by side {turn}")
                elif plan[turn] == "d":
                    self.delete(side[-1], prefix + plan)
            if PROXY not in side:
                wait_until("the side has a primary", partial(_can_pop, side[-1]))
            number = next(self._sides)
            for text in SIDE_WRITES:
                print(text[:80], send_command(side[-1], text.format(side=number)))
            if prefix == SPLIT[0] and turn == 0:
                self.evict(*side)
            elif prefix == SPLIT[0]:
                self.put(side[-1], CACHED[0], f"beside its eviction, by side {turn}")
            self.keep_answers(side)

    def keep_answers(self, side: Sequence[str]) -> None:
        """Keep what these nodes answer once they have the same writes."""
        before = None
        # Again if a node has written meanwhile, as by an eviction.
        while before != (now := {name: _state(name) for name in side}):
            before = now
            self.wait_equal(side)
            for name in side:
                self.stores[name] = {
                    "status": now[name],
                    "payloads": [self.early_payload, self.payload],
                    "keys": self.ask_all(name),
                    "redis": read_redis(name),
                }

    def wait_equal(self, names: Sequence[str]) -> None:
        """Wait until these nodes have the same writes."""

        def look() -> bool:
            first, *others = [status(name)["version_vector"] for name in names]
            return all(vector == first for vector in others)

        wait_until("all have the same writes", look)

    def ask_all(self, name: str) -> dict[str, object]:
        """Ask a node about all keys."""
        return {
            key: summarize(
                ask(name, "GET", _path(key)).fields,
                ask(name, "GET", _path(key, "/v1/versions/")).fields,
            )
            for key in self.keys
        }


def _state(name: str) -> dict[str, object]:
    whole = status(name)
    return {field: whole[field] for field in STATUS}


def _path(key: str, root: str = "/kv-store/") -> str:
    return root + quote(key, safe="")


def _redis_port(name: str) -> int:
    return int(name.rpartition(":")[2]) + REDIS_OFFSET


def count_seals() -> int:
    """Return how many deletes the first node has sealed since its start."""
    return int(status(NAMES[0])["compaction"]["seals"])


def main() -> None:
    """Write the files of a release."""
    program, release = sys.argv[1:]
    program = str(Path(program).absolute())
    target = Path(__file__).parent / release
    target.mkdir(exist_ok=True)
    answers: dict[str, object] = {}
    with TemporaryDirectory() as place:
        answers["singles"] = record_singles(Path(place), program)
        answers["setup"] = record_link(Path(place), program)
        shutil.make_archive(str(target / "singles"), "xztar", f"{place}/kvs-data")
    with TemporaryDirectory() as place:
        recording = Recording(Path(place), program)
        try:
            recording.record()
            answers |= {"ended": int(time.time()), "stores": recording.stores}
            answers["sites"] = SITES
            shutil.make_archive(str(target / "stores"), "xztar", f"{place}/kvs-data")
            recording.merge()
            answers["merged"] = recording.ask_all(NAMES[0])
            undone = f"LRANGE {UNDELIVERED} 0 -1"
            replies = {undone: send_command(NAMES[0], undone)}
            answers["merged_redis"] = read_redis(NAMES[0]) | replies
        finally:
            recording.kill()
    text = json.dumps(answers, indent=1, sort_keys=True)
    (target / ANSWERS).write_text(text + "\n", "utf-8")


if __name__ == "__main__":
    main()
