"""
Exact arithmetic for the numbers in CRDTs: counters, hash fields and scores.

Fractions are added as decimals without rounding.  So a sum does not depend on the order
of its parts, and a removal can subtract exactly the increments that it has seen.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection
from decimal import MAX_PREC, Context, Decimal
from typing import TypeAlias

import msgspec

Number: TypeAlias = int | Decimal

TEXT_BYTES_MAX = 5 * 1024
"""Limit for the length of a text that is parsed as a number, as in Redis."""
_match_integer = re.compile(rb"0|-?[1-9][0-9]{0,17}").fullmatch
# Four digits of exponent keep a sum below 20,000 digits.
_match_decimal = re.compile(
    rb"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,4})?"
).fullmatch
EXACT = Context(prec=MAX_PREC)
# Ten times as fast as ``float`` for a score with all of its digits.
floats_from_json = msgspec.json.Decoder(list[float]).decode


def parse(text: bytes) -> Number | None:
    """
    Parse a text as an integer or an exact decimal; None if it is not a finite number.
    """
    if _match_integer(text):
        return int(text)
    if len(text) < TEXT_BYTES_MAX and _match_decimal(text):
        return Decimal(text.decode())
    return None


def plus(one: Number, other: Number) -> Number:
    """
    Return the exact sum: an int if both numbers are ints and the sum fits into 64 bits,
    as MessagePack needs; otherwise a decimal.
    """
    if type(one) is int is type(other) and -(2**63) <= (total := one + other) < 2**63:
        return total
    return EXACT.add(one, other)


def minus(one: Number, other: Number) -> Number:
    """Return the exact difference ``one - other``."""
    return plus(one, -other if isinstance(other, int) else other.copy_negate())


def spell(number: Number) -> bytes:
    """Return a number as text, without an exponent and without zeros at its end."""
    if isinstance(number, int) or not number:
        return b"%d" % int(number)
    return f"{EXACT.normalize(number):f}".encode()


def spell_score(score: float) -> bytes:
    """Return the shortest text that represents a score of a sorted set."""
    # Use the JSON encoder, because ``commands/floats.py`` formats many scores at once
    # with it; ``repr`` writes exponents differently.
    text = msgspec.json.encode(score) if math.isfinite(score) else repr(score).encode()
    return text.removesuffix(b".0")


def parse_scores(texts: Collection[bytes]) -> list[float]:
    """Convert sorted-set scores from their stored text to floats."""
    try:
        return floats_from_json(b"[%b]" % b",".join(texts))
    except msgspec.DecodeError:  # JSON has no infinity.
        return list(map(float, texts))
