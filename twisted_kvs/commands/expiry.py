"""The commands for the time to live, and the times that other commands take."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from twisted_kvs.core.causality import COUNTER_MAX

from .args import INTEGERS, Args, integer
from .keyspace import Keyspace
from .replies import RedisError, Reply

EXPIRES_MAX_US = COUNTER_MAX // 2
"""Later times become this one: Redis counts milliseconds, the store microseconds."""


class TimeUnit(NamedTuple):
    """How a command counts time."""

    ms: int
    from_now: bool

    def zero_us(self, keyspace: Keyspace) -> int:
        """Return the time from which it counts."""
        return keyspace.wall_us if self.from_now else 0


EX, PX = TimeUnit(1000, from_now=True), TimeUnit(1, from_now=True)
EXAT, PXAT = TimeUnit(1000, from_now=False), TimeUnit(1, from_now=False)
_UNITS = {b"EX": EX, b"PX": PX, b"EXAT": EXAT, b"PXAT": PXAT}
TIME_OPTIONS = dict.fromkeys(_UNITS, 1)
_CONDITIONS = {b"NX": 0}, {b"XX": 0}, {b"GT": 0}, {b"LT": 0}


def due(
    keyspace: Keyspace, args: Args, raw: bytes, unit: TimeUnit, *, least: int = 1
) -> int:
    """
    Return when a value expires, in microseconds since the epoch.

    :param least: the smallest number that the command accepts.
    """
    count, zero_us = integer(raw), unit.zero_us(keyspace)
    ms = count * unit.ms
    if count < least or ms not in INTEGERS or ms + zero_us // 1000 not in INTEGERS:
        raise RedisError(f"ERR invalid expire time in '{args.name}' command")
    return min(zero_us + ms * 1000, EXPIRES_MAX_US)


def due_of(keyspace: Keyspace, args: Args, options: Mapping[bytes, list[bytes]]) -> int:
    """Return the time that one of ``TIME_OPTIONS`` names; 0 without any."""
    for name, unit in _UNITS.items():
        if name in options:
            return due(keyspace, args, options[name][0], unit)
    return 0


def renew(keyspace: Keyspace, key: str, expires: int | None) -> None:
    """Change only when a value expires; None: never.  A past time deletes it."""
    if expires is not None and expires <= keyspace.wall_us:
        keyspace.delete(key)
    else:
        keyspace.renew(key, expires or 0)


def ttl(keyspace: Keyspace, args: Args, *, unit: TimeUnit) -> Reply:
    """Return when a value expires; -1 if never, and -2 if there is none."""
    expires = keyspace.expiry(args.key())
    if not expires:
        return -2 if expires is None else -1
    unit_us = unit.ms * 1000
    return (expires - unit.zero_us(keyspace) + unit_us // 2) // unit_us


def expire(keyspace: Keyspace, args: Args, *, unit: TimeUnit) -> Reply:
    """Change when a value expires, maybe on a condition."""
    key, time = args.key(), args.take()
    options = args.options(*_CONDITIONS, unknown="ERR Unsupported option {}")
    if b"NX" in options and len(options) > 1:
        raise RedisError(
            "ERR NX and XX, GT or LT options at the same time are not compatible"
        )
    if b"GT" in options and b"LT" in options:
        raise RedisError("ERR GT and LT options at the same time are not compatible")
    expires = due(keyspace, args, time, unit, least=INTEGERS.start)
    before = keyspace.expiry(key)
    if before is None:
        return 0
    holds = {
        b"NX": not before,
        b"XX": before > 0,
        b"GT": 0 < before < expires,
        b"LT": not before or expires < before,
    }
    if not all(holds[option] for option in options):
        return 0
    renew(keyspace, key, expires)
    return 1


def persist(keyspace: Keyspace, args: Args) -> Reply:
    """Keep a value forever."""
    key = args.key()
    if not keyspace.expiry(key):
        return 0
    renew(keyspace, key, None)
    return 1
