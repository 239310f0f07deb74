"""
The versions of the protocol between nodes, for rolling upgrades (R29).

A version is part of the URL path and of the signature of every message.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec

PROTOCOL_MIN = 5
"""The oldest protocol version that this program speaks: that of the last release."""
LAST_RELEASE = "0.3.0"
"""The oldest release that speaks ``PROTOCOL_MIN``."""
PROTOCOL_VERSION = 6
"""The newest protocol version that this program speaks.  Raise it, once for each
release, when the last release would refuse a message or lose a part of it."""

TOKEN_IDS_PROTOCOL = 6
"""The first protocol version in which the idempotency id of a request includes a hash
of the client's access token (R22)."""
REPEATS_PROTOCOL = 6
"""The first protocol version in which forwarded Redis commands can be marked as a retry
that may have run before (R33)."""
SITES_PROTOCOL = 6
"""The first protocol version in which each site has a replica and a primary (R39)."""
LISTS_PROTOCOL = 6
"""The first protocol version with lists, streams and blocking pops (R42 to R44)."""
LARGE_VALUES_PROTOCOL = 6
"""The first protocol version in which a stored value may have ``STORED_BYTES_MAX``,
large values are preloaded (R8) and hashed by samples (R17), and a replica may ask a
proxy for more time to send one (R13)."""
EVICTED_PROTOCOL = 6
"""The first protocol version in which an eviction names the versions that it removes
(R45)."""
NEED_UPDATE = "need release 0.4.0 on all members; kvs status names the older ones"

Protocol: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=2**16)]
"""A protocol version in a message or a store.  Versions below ``PROTOCOL_MIN`` are
valid too: stores name them, and so does a new node of the last release."""
