"""Sizes in settings, such as ``512mb``, and the checks of the cap on a node's data."""

from __future__ import annotations

import re
from decimal import Decimal

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.settings import Settings

from .variables import DATA_BYTES_MAX, GROUPS, Variable

CAP_BYTES_MAX = 2**50
_SIZE = re.compile(r"([0-9]{1,15})b?|((?:[0-9]{,15}\.)?[0-9]{1,15}) ?([kmgt])(i?b?)")


def size_of(text: str) -> int | None:
    """
    Return the number of bytes that a text stands for; None if it is no size.

    Units are those of Redis and Kubernetes: ``1m`` is a million bytes, and ``1mb``,
    ``1Mi`` and ``1MiB`` are 2**20.
    """
    if not (match := _SIZE.fullmatch(text.strip().lower())):
        return None
    plain, number, unit, binary = match.groups()
    factor = (1024 if binary else 1000) ** ("kmgt".index(unit) + 1) if unit else 1
    return int(Decimal(plain or number) * factor)


def parse_size(variable: Variable, text: str, least: float, most: float) -> int:
    """Return the number of bytes in a setting, or raise ``BadConfiguration``."""
    if (size := size_of(text)) is not None and least <= size <= most:
        return size
    raise BadConfiguration(
        f"{variable.shown}: got {text[:100]!r}, expected a whole number from {least} "
        f"to {most}, or such a size with a unit, as in 512kb, 64mb or 2GiB"
    )


def check_cap(settings: Settings, groups: int) -> None:
    """Raise ``BadConfiguration`` unless each group has room for one value."""
    cap, least = settings.data_bytes_max, settings.value_bytes_max * groups
    if cap is not None and cap < least:
        each = f" in each of {groups} groups ({GROUPS.name})" if groups > 1 else ""
        raise BadConfiguration(
            f"{DATA_BYTES_MAX.shown}: got {cap} bytes, expected at least {least}, the "
            f"size of the largest value{each}; raise it, or lower KVS_VALUE_BYTES_MAX"
        )
