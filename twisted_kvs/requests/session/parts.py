"""The objects that a Redis port gets when it opens its session."""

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
    """The causal payload of a node's Redis clients, and the parts that send with it."""

    past: SessionPast
    steps: SessionSteps
    sets: SessionSets
    gets: DirectGets
    listings: SessionListings
    transfer: SessionTransfer
