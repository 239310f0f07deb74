"""The commands that use keys; ``resp/commands/table.py`` adds the others."""

from __future__ import annotations

from functools import partial

from twisted_kvs.metrics import Kind

from . import expiry, keys, strings
from .command import Command, KeyPlaces, by_name
from .expiry import EX, EXAT, PX, PXAT

ONE, TWO = KeyPlaces(1, 1), KeyPlaces(1, 2)
ALL, PAIRS = KeyPlaces(1, -1), KeyPlaces(1, -1, 2)

KEY_COMMANDS = by_name(
    Command("get", 2, strings.get, Kind.GET, ONE),
    Command("mget", -2, strings.mget, Kind.GET, ALL),
    Command("strlen", 2, strings.strlen, Kind.GET, ONE),
    Command("getrange", 4, strings.getrange, Kind.GET, ONE),
    Command("substr", 4, strings.getrange, Kind.GET, ONE),
    Command("set", -3, strings.set_, Kind.PUT, ONE),
    Command("setnx", 3, strings.msetnx, Kind.PUT, ONE),
    Command("setex", 4, partial(strings.setex, unit=EX), Kind.PUT, ONE),
    Command("psetex", 4, partial(strings.setex, unit=PX), Kind.PUT, ONE),
    Command("getset", 3, strings.getset, Kind.PUT, ONE),
    Command("getex", -2, strings.getex, Kind.PUT, ONE),
    Command("getdel", 2, strings.getdel, Kind.DELETE, ONE),
    Command("mset", -3, strings.mset, Kind.BATCH, PAIRS),
    Command("msetnx", -3, strings.msetnx, Kind.BATCH, PAIRS),
    Command("exists", -2, keys.exists, Kind.GET, ALL),
    Command("touch", -2, keys.exists, Kind.GET, ALL),
    Command("type", 2, keys.type_, Kind.GET, ONE),
    Command("del", -2, keys.delete, Kind.DELETE, ALL),
    Command("unlink", -2, keys.delete, Kind.DELETE, ALL),
    Command("rename", 3, partial(keys.rename, replaces=True), Kind.BATCH, TWO),
    Command("renamenx", 3, partial(keys.rename, replaces=False), Kind.BATCH, TWO),
    Command("copy", -3, keys.copy, Kind.BATCH, TWO),
    Command("ttl", 2, partial(expiry.ttl, unit=EX), Kind.GET, ONE),
    Command("pttl", 2, partial(expiry.ttl, unit=PX), Kind.GET, ONE),
    Command("expiretime", 2, partial(expiry.ttl, unit=EXAT), Kind.GET, ONE),
    Command("pexpiretime", 2, partial(expiry.ttl, unit=PXAT), Kind.GET, ONE),
    Command("expire", -3, partial(expiry.expire, unit=EX), Kind.PUT, ONE),
    Command("pexpire", -3, partial(expiry.expire, unit=PX), Kind.PUT, ONE),
    Command("expireat", -3, partial(expiry.expire, unit=EXAT), Kind.PUT, ONE),
    Command("pexpireat", -3, partial(expiry.expire, unit=PXAT), Kind.PUT, ONE),
    Command("persist", 2, expiry.persist, Kind.PUT, ONE),
)
