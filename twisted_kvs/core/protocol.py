"""
The versions of the messages between nodes (R29).

A version is part of the URL path and of the signature of every message.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec

PROTOCOL_MIN = 5
"""The oldest version that this program speaks: the one of the last release."""
LAST_RELEASE = "0.3.0"
"""The oldest release that speaks ``PROTOCOL_MIN``."""
PROTOCOL_VERSION = 6
"""The newest one.  Raise it, once for each release, when the last release would refuse
a message or lose a part of it."""

TOKEN_IDS_PROTOCOL = 6
"""The first one in which the id of a request names the client's token (R22)."""
REPEATS_PROTOCOL = 6
"""The first one in which a step can say that it may have run before (R33)."""

Protocol: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=2**16)]
"""Also older ones: stores name them, and so does a new node of the last release."""
