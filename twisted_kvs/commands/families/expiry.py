"""The Redis commands for TTLs, and the options EX, PX, EXAT and PXAT."""

from __future__ import annotations

from typing import NamedTuple

from twisted_kvs.commands.args import INTEGERS, Args, integer
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.causality import COUNTER_MAX

from .keys import delete_key

EXPIRES_MAX_US = COUNTER_MAX // 2
"""
The latest expiry time that is stored, in microseconds since the epoch.  Later ones are
capped: Redis counts milliseconds, so its range is larger.
"""


class TimeUnit(NamedTuple):
    """The unit of a TTL argument: seconds or milliseconds, relative or absolute."""

    ms: int
    from_now: bool

    def zero_us(self, keyspace: Keyspace) -> int:
        """Return the origin of a TTL argument: now if relative, else the epoch."""
        return keyspace.wall_us if self.from_now else 0


EX, PX = TimeUnit(1000, from_now=True), TimeUnit(1, from_now=True)
EXAT, PXAT = TimeUnit(1000, from_now=False), TimeUnit(1, from_now=False)
UNITS = {b"EX": EX, b"PX": PX, b"EXAT": EXAT, b"PXAT": PXAT}
TIME_OPTIONS = dict.fromkeys(UNITS, 1)
_CONDITIONS = {b"NX": 0}, {b"XX": 0}, {b"GT": 0}, {b"LT": 0}


def expiry_of(
    keyspace: Keyspace, args: Args, raw: bytes, unit: TimeUnit, *, least: int = 1
) -> int:
    """
    Convert a TTL argument to an expiry time, in microseconds since the epoch.

    :param least: the smallest number that the command accepts.
    """
    count, zero_us = integer(raw), unit.zero_us(keyspace)
    ms = count * unit.ms
    if count < least or ms not in INTEGERS or ms + zero_us // 1000 not in INTEGERS:
        raise RedisError(f"ERR invalid expire time in '{args.name}' command")
    return min(zero_us + ms * 1000, EXPIRES_MAX_US)


def expiry_of_options(
    keyspace: Keyspace, args: Args, options: dict[bytes, list[bytes]]
) -> int:
    """Return the expiry time that EX, PX, EXAT or PXAT sets; 0 without any."""
    for name, unit in UNITS.items():
        if name in options:
            return expiry_of(keyspace, args, options[name][0], unit)
    return 0


def renew(keyspace: Keyspace, key: str, expires: int | None) -> None:
    """Set the expiry time of a key; None removes its TTL, a past time deletes it."""
    if expires is not None and expires <= keyspace.wall_us:
        delete_key(keyspace, key)
    else:
        keyspace.renew(key, expires or 0)
        keyspace.notify(key, "expire" if expires else "persist")


def ttl(keyspace: Keyspace, args: Args, *, unit: TimeUnit) -> Reply:
    """
    TTL, PTTL, EXPIRETIME, PEXPIRETIME: return when a key expires.

    The reply is -1 if the key has no TTL, and -2 if it does not exist.
    """
    expires = keyspace.expiry(args.key())
    if not expires:
        return -2 if expires is None else -1
    unit_us = unit.ms * 1000
    return (expires - unit.zero_us(keyspace) + unit_us // 2) // unit_us


def expire(keyspace: Keyspace, args: Args, *, unit: TimeUnit) -> Reply:
    """EXPIRE and its variants: set the TTL of a key, subject to NX, XX, GT or LT."""
    key, time = args.key(), args.take()
    options = args.options(*_CONDITIONS, unknown="ERR Unsupported option {}")
    if b"NX" in options and len(options) > 1:
        raise RedisError(
            "ERR NX and XX, GT or LT options at the same time are not compatible"
        )
    if b"GT" in options and b"LT" in options:
        raise RedisError("ERR GT and LT options at the same time are not compatible")
    expires = expiry_of(keyspace, args, time, unit, least=INTEGERS.start)
    before = keyspace.expiry(key)
    if before is None:
        # If the time has passed, delete the key anyway: another node may have a value.
        # LT is the only condition that holds for any TTL of that value.
        if expires <= keyspace.wall_us and options.keys() <= {b"LT"}:
            keyspace.delete(key)
        return 0
    is_met = {
        b"NX": not before,
        b"XX": before > 0,
        b"GT": 0 < before < expires,
        b"LT": not before or expires < before,
    }
    if not all(is_met[option] for option in options):
        return 0
    renew(keyspace, key, expires)
    return 1


def persist(keyspace: Keyspace, args: Args) -> Reply:
    """PERSIST: remove the TTL of a key."""
    key = args.key()
    if not keyspace.expiry(key):
        return 0
    renew(keyspace, key, None)
    return 1
