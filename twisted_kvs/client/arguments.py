"""
Convert the arguments that callers pass, such as those that redis-py takes.

An argument with one obvious meaning is converted.  Any other raises ``BadRequest`` with
the name of the parameter and the type it got, never the content: it may be a secret.
"""

from __future__ import annotations

import math
import operator
import os
from contextlib import suppress
from datetime import timedelta
from typing import Any, TypeAlias

from twisted_kvs.core.errors import BadRequest

Text: TypeAlias = str | bytes
"""A text argument, such as a key; ``bytes`` are read as UTF-8."""
Duration: TypeAlias = float | timedelta
"""A duration argument: a number of seconds, or a ``timedelta``."""


def text(name: str, given: object) -> str:
    """Convert an argument to ``str``; raise ``BadRequest`` unless it is UTF-8."""
    try:
        if isinstance(given, str):
            given.encode()
            return given
        if isinstance(given, bytes | bytearray | memoryview):
            return bytes(given).decode()
    except UnicodeError:
        raise BadRequest(f"{name} is not valid UTF-8") from None
    raise wrong_type(name, given, "str, or bytes in UTF-8")


def optional_text(name: str, given: object) -> str:
    """Convert an optional argument to ``str``; None becomes the empty string."""
    return "" if given is None else text(name, given)


def seconds(name: str, given: Any) -> float:
    """Convert a number or a ``timedelta`` to seconds."""
    if isinstance(given, timedelta):
        return given.total_seconds()
    # Unlike float, isnan refuses texts.
    with suppress(TypeError, OverflowError):
        if not math.isnan(given) and not isinstance(given, bool):
            return float(given)
    raise wrong_type(name, given, "a number of seconds, or a timedelta")


def whole_seconds(name: str, given: Any) -> int:
    """Return a TTL in whole seconds, rounded up so that no value expires early."""
    ttl_s = seconds(name, given)
    if not 0 < ttl_s < math.inf:
        raise BadRequest(
            f"got {ttl_s:g} s as {name}, expected a finite time above 0, or None"
        )
    return math.ceil(ttl_s)


def whole_number(name: str, given: Any) -> int:
    """Convert an argument to ``int``; raise ``BadRequest`` if it is no integer."""
    try:
        return operator.index(given)
    except TypeError:
        raise wrong_type(name, given, "int") from None


def env_variable(name: str) -> str:
    """Return an environment variable without spaces or quotes around it; or empty."""
    return os.environ.get(name, "").strip(" \t\r\n'\"")


def wrong_type(name: str, given: object, expected: str) -> BadRequest:
    """Return the error for an argument of the wrong type."""
    kind = "None" if given is None else type(given).__name__
    return BadRequest(f"got {kind} as {name}, expected {expected}")
