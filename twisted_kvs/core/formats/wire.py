"""Types shared by peer messages and stored records; decoders check their ranges."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, TypeAlias

import msgspec

from twisted_kvs.core.causality import COUNTER_MAX, DOT_COUNTER_MAX, Actor

Natural: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=COUNTER_MAX)]
Counter: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=DOT_COUNTER_MAX)]
WireVector: TypeAlias = Mapping[Actor, Counter]
SiteName: TypeAlias = Annotated[str, msgspec.Meta(max_length=63)]
Cuts: TypeAlias = Mapping[Actor, Natural]
"""
For each actor with writes that were given up as lost: its last counter before them.
"""


class PeerMessage(msgspec.Struct, frozen=True, array_like=True, tag=True, gc=False):
    """
    Base of peer messages: encoded as an array that starts with its tag.

    Each class spells out its tag, so that it can be renamed without a new protocol.
    """
