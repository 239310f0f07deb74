"""What a Redis port gets when it opens its session."""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.requests.session_past import SessionPast

from .gets import DirectGets
from .listings import SessionListings
from .sets import SessionSets
from .steps import SessionSteps
from .transfer import SessionTransfer


@dataclass(frozen=True, kw_only=True, slots=True)
class RedisSession:
    """The past of a node's Redis clients, and the ways to send commands after it."""

    past: SessionPast
    steps: SessionSteps
    sets: SessionSets
    gets: DirectGets
    listings: SessionListings
    transfer: SessionTransfer
