"""The commands that use keys; ``resp/commands/table.py`` adds the others."""

from __future__ import annotations

from functools import partial

from twisted_kvs.core.requests import Needs
from twisted_kvs.metrics import Kind

from . import expiry, keys, strings
from .command import Command, KeyPlaces, by_name
from .expiry import EX, EXAT, PX, PXAT

ONE, TWO = KeyPlaces(1, 1), KeyPlaces(1, 2)
ALL, PAIRS = KeyPlaces(1, -1), KeyPlaces(1, -1, 2)
WRITES, DECISION = Needs.WRITES, Needs.DECISION
PUT, BATCH = Kind.PUT, Kind.BATCH

KEY_COMMANDS = by_name(
    Command("get", 2, strings.get, Kind.GET, ONE),
    Command("mget", -2, strings.mget, Kind.GET, ALL),
    Command("strlen", 2, strings.strlen, Kind.GET, ONE),
    Command("getrange", 4, strings.getrange, Kind.GET, ONE),
    Command("substr", 4, strings.getrange, Kind.GET, ONE),
    Command("set", -3, strings.set_, PUT, ONE, strings.needs_of_set),
    Command("setnx", 3, strings.msetnx, PUT, ONE, DECISION),
    Command("setex", 4, partial(strings.setex, unit=EX), PUT, ONE, WRITES),
    Command("psetex", 4, partial(strings.setex, unit=PX), PUT, ONE, WRITES),
    Command("getset", 3, strings.getset, PUT, ONE, DECISION),
    Command("getex", -2, strings.getex, PUT, ONE, WRITES),
    Command("getdel", 2, strings.getdel, Kind.DELETE, ONE, DECISION),
    Command("mset", -3, strings.mset, BATCH, PAIRS, WRITES),
    Command("msetnx", -3, strings.msetnx, BATCH, PAIRS, DECISION),
    Command("exists", -2, keys.exists, Kind.GET, ALL),
    Command("touch", -2, keys.exists, Kind.GET, ALL),
    Command("type", 2, keys.type_, Kind.GET, ONE),
    Command("watch", -2, keys.marks, Kind.GET, ALL),
    Command("del", -2, keys.delete, Kind.DELETE, ALL, WRITES),
    Command("unlink", -2, keys.delete, Kind.DELETE, ALL, WRITES),
    Command("rename", 3, partial(keys.rename, replaces=True), BATCH, TWO, DECISION),
    Command("renamenx", 3, partial(keys.rename, replaces=False), BATCH, TWO, DECISION),
    Command("copy", -3, keys.copy, BATCH, TWO, DECISION),
    Command("ttl", 2, partial(expiry.ttl, unit=EX), Kind.GET, ONE),
    Command("pttl", 2, partial(expiry.ttl, unit=PX), Kind.GET, ONE),
    Command("expiretime", 2, partial(expiry.ttl, unit=EXAT), Kind.GET, ONE),
    Command("pexpiretime", 2, partial(expiry.ttl, unit=PXAT), Kind.GET, ONE),
    Command("expire", -3, partial(expiry.expire, unit=EX), PUT, ONE, WRITES),
    Command("pexpire", -3, partial(expiry.expire, unit=PX), PUT, ONE, WRITES),
    Command("expireat", -3, partial(expiry.expire, unit=EXAT), PUT, ONE, WRITES),
    Command("pexpireat", -3, partial(expiry.expire, unit=PXAT), PUT, ONE, WRITES),
    Command("persist", 2, expiry.persist, PUT, ONE, WRITES),
)
