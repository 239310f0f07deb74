"""
Converts Redis replies to Lua values and back, by the rules of Redis.

A value of Lua is a number, bytes, a boolean, None, or a table: a list or a dict.
``lua/redis.lua`` has brought a script's result into one of the forms read here.
"""

from __future__ import annotations

from collections.abc import Collection

from twisted_kvs.commands.meter import ITEM_US, Meter
from twisted_kvs.commands.replies import (
    RedisError,
    Reply,
    Shape,
    Shaped,
    Status,
    score_text,
)

_ONE_LINE = bytes.maketrans(b"\r\n", b"  ")
_CONVERTED_US = 2.5
"""The cost of passing one item to the Lua process, or back."""


def to_lua(reply: Reply, protocol: int, meter: Meter) -> object:
    """
    Convert a reply to the Lua value that ``redis.call`` returns in RESP2 or 3.

    :raises TooLarge: if it exceeds a limit of the meter.
    """
    match reply:
        case bytes() | int():
            return reply
        case str():
            return {b"ok": reply}
        case RedisError():
            return {b"err": str(reply)}
        case float():
            return {b"double": reply} if protocol == 3 else score_text(reply)
        case list():
            return _each(reply, protocol, meter)
        case dict() if protocol == 3:
            _charge(len(reply), meter)
            values = _each(reply.values(), 3, meter)
            return {b"map": dict(zip(reply, values, strict=True))}
        case dict():
            return _each([part for pair in reply.items() for part in pair], 2, meter)
        case Shaped(shape=Shape.SET, items=items) if protocol == 3:
            _charge(len(items), meter)
            return {b"set": dict.fromkeys(items, True)}
        case Shaped(shape=Shape.PAIRS, items=items) if protocol == 3:
            flat = _each(items, 3, meter)
            return [flat[at : at + 2] for at in range(0, len(flat), 2)]
        case Shaped(shape=Shape.DECIMAL, items=[bytes(digits)]):
            return {b"double": float(digits)} if protocol == 3 else digits
        case Shaped(shape=Shape.STREAMS, items=items):
            pairs = zip(items[::2], _each(items[1::2], protocol, meter), strict=True)
            return {b"map": dict(pairs)} if protocol == 3 else list(map(list, pairs))
        case Shaped(shape=Shape.SET | Shape.PAIRS, items=items):
            return _each(items, protocol, meter)
    return None if protocol == 3 else False


def _each(items: Collection[Reply], protocol: int, meter: Meter) -> list[object]:
    _charge(len(items), meter)
    return [
        one if type(one) is bytes else to_lua(one, protocol, meter)
        for one in meter.each(items)
    ]


def _charge(items: int, meter: Meter) -> None:
    meter.charge(ITEM_US * items)
    meter.charge_done(_CONVERTED_US * items)


def from_lua(value: object, meter: Meter) -> Reply:
    """
    Convert the Lua value that a script has returned to a Redis reply.

    :raises TooLarge: if it exceeds a limit of the meter.
    """
    if value is False:
        return None
    if isinstance(value, bytes):
        meter.charge_bytes(len(value))
        return value
    if isinstance(value, int):
        return value
    if isinstance(value, list):
        _charge(len(value), meter)
        return [from_lua(item, meter) for item in meter.each(value)]
    assert isinstance(value, dict), value
    [(kind, content)] = value.items()
    if kind == b"double":
        return float(content)
    if kind == b"boolean":
        return Shaped(Shape.BOOLEAN, [int(content)])
    match kind, from_lua(content, meter):
        case b"err", bytes(text):
            return RedisError(text.decode(errors="replace"))
        case b"ok", bytes(text):
            return Status(text.translate(_ONE_LINE).decode(errors="replace"))
        case b"big_number", bytes(text):
            return Shaped(Shape.BIG_NUMBER, [text.translate(_ONE_LINE)])
        case b"verbatim_string", [bytes(form), text]:
            return Shaped(Shape.VERBATIM, [form[:3].ljust(3), text])
        case _, list(items):
            return Shaped(Shape.MAP if kind == b"map" else Shape.SET, items)
    raise AssertionError(f"a script has returned a table of the kind {kind!r}")
