"""Reads fractions and scores as Redis does."""

from __future__ import annotations

import math
import re
from decimal import Decimal

from twisted_kvs.core.merging.numbers import EXACT, Number, parse, plus

from .replies import RedisError

NO_FLOAT = "ERR value is not a valid float"
_INFINITY = re.compile(rb"[-+]?inf(?:inity)?", re.IGNORECASE).fullmatch
_LONG_DOUBLE_MAX = Decimal("1.1897e4932")
_PLACES = Decimal("1e-17")


def score(raw: bytes, error: str = NO_FLOAT) -> float:
    """Return a double, which may be infinite if it says so."""
    number = parse(raw)
    if number is None and not _INFINITY(raw):
        raise RedisError(error)
    found = float(raw)
    if number and (math.isinf(found) or not found):
        raise RedisError(error)
    return found


def fraction(raw: bytes, error: str = NO_FLOAT) -> Number | None:
    """Return a number of the range of a long double; None if it is infinite."""
    number = parse(raw)
    if number is None and _INFINITY(raw):
        return None
    if number is None or Decimal(number).copy_abs() > _LONG_DOUBLE_MAX:
        raise RedisError(error)
    return number


def rounded_sum(one: Number | None, other: Number | None) -> Decimal:
    """Return a sum with the 17 decimal places that Redis shows."""
    if one is not None and other is not None:
        total = EXACT.quantize(Decimal(plus(one, other)), _PLACES)
        if total.copy_abs() <= _LONG_DOUBLE_MAX:
            return EXACT.normalize(total)
    raise RedisError("ERR increment would produce NaN or Infinity")
