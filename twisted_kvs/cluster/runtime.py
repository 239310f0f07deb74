"""The environment of a node's parts: identity, settings, clocks and randomness."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.causality import Name
from twisted_kvs.core.protocol import PROTOCOL_VERSION
from twisted_kvs.core.settings import Settings

from .turn_budget import TurnBudget


class Moment(NamedTuple):
    """
    When something happened, by both clocks of a node.

    While a virtual machine is paused, all of its clocks stand still.  Only the wall
    clock shows the pause, as soon as it is corrected.
    """

    steady_s: float
    wall_us: float

    def before(self, other: Moment) -> bool:
        """Return whether this was earlier by either clock."""
        return self.steady_s < other.steady_s or self.wall_us < other.wall_us


NEVER = Moment(-math.inf, -math.inf)
NO_AUTH_FILE = (b"",)
"""``Runtime.auth_marks`` of a node whose clients need no token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Runtime:
    """One process of one node; given to every part of the node."""

    me: Name
    boot_id: int
    """64 random bits that name this process (R1)."""
    settings: Settings
    clock: IReactorTime
    wall_us: Callable[[], int]
    """Wall clock in microseconds since the epoch; only for timestamps of writes, the
    expiry of values and access tokens, and moments."""
    cpu_s: Callable[[], float]
    """CPU time that the thread of the event loop has used, in seconds."""
    rng: random.Random
    speaks: int = PROTOCOL_VERSION
    """The newest protocol version of this program; simulations have older ones."""
    holds: Callable[[str], bool] | None = None
    """Returns whether a key belongs to this cluster; None: every key does."""
    auth_marks: Callable[[], Sequence[bytes]] = lambda: NO_AUTH_FILE
    """Returns ``Header.auth`` of this node, then what a node with the same auth file
    sends that signs with another of the cluster's secrets."""
    now: Callable[[], float] = field(init=False)
    """Returns monotonic seconds."""
    turn: TurnBudget = field(init=False)
    """The time for commands in each turn of the reactor."""

    def __post_init__(self) -> None:
        """Every request asks for the time, so this is the clock's own method."""
        object.__setattr__(self, "now", self.clock.seconds)
        object.__setattr__(self, "turn", TurnBudget(self.clock))

    def moment(self, ago_s: float = 0.0) -> Moment:
        """Return the present moment, or an earlier one."""
        return Moment(self.now() - ago_s, self.wall_us() - ago_s * 1e6)

    def passed_s(self, since: Moment) -> float:
        """Return the seconds since a moment, by the clock that shows more."""
        return max(
            self.now() - since.steady_s, (self.wall_us() - since.wall_us) / 1e6, 0.0
        )
