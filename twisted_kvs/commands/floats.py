"""Parses and formats sorted-set scores and the numbers of INCRBYFLOAT as Redis does."""

from __future__ import annotations

import math
import re
from contextlib import suppress
from decimal import Decimal

import msgspec

from twisted_kvs.core.crdt.numbers import (
    EXACT,
    Number,
    floats_from_json,
    parse,
    plus,
    spell_score,
)

from .meter import WORD_US, Meter
from .replies import RedisError

NO_FLOAT = "ERR value is not a valid float"
_match_infinity = re.compile(rb"[-+]?inf(?:inity)?", re.IGNORECASE).fullmatch
_LONG_DOUBLE_MAX = Decimal("1.1897e4932")
_PLACES = Decimal("1e-17")
_match_plain = re.compile(rb"[-0-9.,]*").fullmatch
_PLAIN_BYTES_MAX = 100
"""The longest score for the fast parser.  Without an exponent, it fits a double."""


def texts_of(numbers: list[float]) -> list[bytes]:
    """Convert sorted-set scores to their stored text; as in Redis, -0 becomes 0."""
    # Use JSON: it is several times as fast as ``repr``, and gives the same digits.
    joined = msgspec.json.encode(numbers)[1:-1] + b","
    texts = joined.replace(b"-0.0,", b"0,").replace(b".0,", b",").split(b",")
    return [
        spell_score(number) if text == b"null" else text  # JSON has no infinity.
        for number, text in zip(numbers, texts, strict=False)
    ]


def scores(words: list[bytes], meter: Meter) -> list[float]:
    """Parse many score arguments, faster than ``score``; -0 may become 0."""
    joined = b",".join(words)
    if _match_plain(joined) and max(map(len, words)) <= _PLAIN_BYTES_MAX:
        with suppress(msgspec.DecodeError):
            if len(parsed := floats_from_json(b"[%b]" % joined)) == len(words):
                return parsed
    return list(map(score, meter.charging(words, WORD_US)))


def double(raw: bytes, error: str) -> float:
    """Parse a decimal number or ``inf`` to the nearest float; else raise ``error``."""
    if parse(raw) is None and not _match_infinity(raw):
        raise RedisError(error)
    return float(raw)


def score(raw: bytes, error: str = NO_FLOAT) -> float:
    """Parse a sorted-set score; refuse one that overflows or underflows a double."""
    number = double(raw, error)
    if (math.isinf(number) or not number) and parse(raw):
        raise RedisError(error)
    return number


def fraction(raw: bytes, error: str = NO_FLOAT) -> Number | None:
    """
    Parse a number for INCRBYFLOAT exactly; return None if it is infinite.

    As in Redis, the number must be within the range of a long double.
    """
    number = parse(raw)
    if number is None and _match_infinity(raw):
        return None
    if number is None or Decimal(number).copy_abs() > _LONG_DOUBLE_MAX:
        raise RedisError(error)
    return number


def rounded_sum(one: Number | None, other: Number | None) -> Decimal:
    """Return the sum for INCRBYFLOAT, with the 17 decimal places that Redis shows."""
    if one is not None and other is not None:
        total = EXACT.quantize(Decimal(plus(one, other)), _PLACES)
        if total.copy_abs() <= _LONG_DOUBLE_MAX:
            return EXACT.normalize(total)
    raise RedisError("ERR increment would produce NaN or Infinity")
