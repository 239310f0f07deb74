"""Reads fractions and scores as Redis does."""

from __future__ import annotations

import math
import re
from collections.abc import Collection
from contextlib import suppress
from decimal import Decimal

import msgspec

from twisted_kvs.core.crdt.numbers import EXACT, Number, parse, plus, spell_score

from .replies import RedisError

NO_FLOAT = "ERR value is not a valid float"
_INFINITY = re.compile(rb"[-+]?inf(?:inity)?", re.IGNORECASE).fullmatch
_LONG_DOUBLE_MAX = Decimal("1.1897e4932")
_PLACES = Decimal("1e-17")
_USUAL = re.compile(rb"[-0-9.,]*").fullmatch
_USUAL_BYTES_MAX = 100
"""So short a number without an exponent is within the range of a double."""
# Ten times as fast as ``float`` for a score with all of its digits.
_from_json = msgspec.json.Decoder(list[float]).decode


def doubles(texts: Collection[bytes]) -> list[float]:
    """Return stored scores as numbers."""
    try:
        return _from_json(b"[%b]" % b",".join(texts))
    except msgspec.DecodeError:  # JSON has no infinity.
        return list(map(float, texts))


def texts_of(numbers: list[float]) -> list[bytes]:
    """Return scores as they are stored; Redis, too, stores -0 as 0."""
    # Several times as fast as ``repr``, and with the same digits.
    joined = msgspec.json.encode(numbers)[1:-1] + b","
    texts = joined.replace(b"-0.0,", b"0,").replace(b".0,", b",").split(b",")
    return [
        spell_score(number) if text == b"null" else text  # JSON has no infinity.
        for number, text in zip(numbers, texts, strict=False)
    ]


def scores(words: list[bytes]) -> list[float]:
    """Return what ``score`` does for each argument, but maybe 0 for -0."""
    joined = b",".join(words)
    if _USUAL(joined) and max(map(len, words)) <= _USUAL_BYTES_MAX:
        with suppress(msgspec.DecodeError):
            if len(found := _from_json(b"[%b]" % joined)) == len(words):
                return found
    return list(map(score, words))


def double(raw: bytes, error: str) -> float:
    """Return the double that is nearest to a number."""
    if parse(raw) is None and not _INFINITY(raw):
        raise RedisError(error)
    return float(raw)


def score(raw: bytes, error: str = NO_FLOAT) -> float:
    """Return a double, which is infinite or 0 only if it says so."""
    found = double(raw, error)
    if (math.isinf(found) or not found) and parse(raw):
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
