"""
The environment of a node's parts: identity, settings, clocks and randomness.

Rule: R1, identity.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.keys.ownership import KeyOwner
from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.reply_room import ReplyRoom
from twisted_kvs.core.settings import Settings

from .clock import Stalls
from .freezes import Freezes
from .slices import Slices
from .turn_budget import TurnBudget
from .wall_clock import WallClock

_T = TypeVar("_T")


class Moment(NamedTuple):
    """
    A point in time, by both clocks of a node: the monotonic one and the wall clock.

    While a virtual machine is paused, all of its clocks stand still.  Only the wall
    clock shows the pause, as soon as it is corrected.
    """

    steady_s: float
    wall_us: float

    def before(self, other: Moment) -> bool:
        """Return whether this moment is earlier than ``other`` by either clock."""
        return self.steady_s < other.steady_s or self.wall_us < other.wall_us


NEVER = Moment(-math.inf, -math.inf)
NO_AUTH_FILE = (b"",)
"""The ``Runtime.auth_marks`` of a node whose clients need no access token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Runtime:
    """The environment of one node's process; given to every part of the node."""

    me: Name
    boot_id: int
    """64 random bits that identify this process, so that peers notice a restart."""
    settings: Settings
    clock: IReactorTime
    wall_clock: WallClock
    cpu_s: Callable[[], float]
    """CPU time that the thread of the event loop has used, in seconds."""
    rng: random.Random
    speaks: int = PROTOCOL_VERSION
    """The newest protocol version that this program speaks; simulated nodes may have an
    older one."""
    holds: Callable[[str], bool] | None = None
    """Returns whether a key belongs to this node's group; None: every key does."""
    key_owner: KeyOwner = field(default_factory=KeyOwner)
    """The part above the node that reserves keys in ``key_rules``."""
    auth_marks: Callable[[], Sequence[bytes]] = lambda: NO_AUTH_FILE
    """Returns fingerprints of this node's auth file, to detect peers with a different
    file.  The first is sent as ``Header.auth``.  A node with the same file sends one of
    the other fingerprints if it signs with another of the cluster's secrets."""
    now: Callable[[], float] = field(init=False)
    """Returns monotonic seconds."""
    wall_us: Callable[[], int] = field(init=False)
    """Returns the time that TTLs and access tokens go by, in microseconds since the
    epoch.  Timestamps and ``Moment`` use ``wall_clock.own_us`` instead."""
    turn: TurnBudget = field(init=False)
    """The time budget for clients' commands in each turn of the reactor."""
    stalls: Stalls = field(init=False)
    freezes: Freezes = field(init=False)
    key_rules: KeyRules = field(init=False)
    reply_room: ReplyRoom = field(init=False)

    def __post_init__(self) -> None:
        """
        Bind ``now`` directly to the clock's method, because every request calls it.
        """
        object.__setattr__(self, "now", self.clock.seconds)
        object.__setattr__(self, "wall_us", self.wall_clock.now_us)
        object.__setattr__(self, "turn", TurnBudget(self.clock))
        stalls = Stalls(self.now, self.settings.gossip_interval_s)
        object.__setattr__(self, "stalls", stalls)
        object.__setattr__(self, "freezes", Freezes(self.now))
        settings = self.settings
        rules = KeyRules(
            settings.patterns,
            site=settings.site,
            redis_local=settings.redis_local,
            owner=self.key_owner,
        )
        object.__setattr__(self, "key_rules", rules)
        object.__setattr__(self, "reply_room", ReplyRoom(settings.memory))

    async def in_slices(self, work: Callable[[Callable[[float], None]], _T]) -> _T:
        """Return the result of a function that calls its ``Slices.pause`` often."""
        slices = Slices(self.clock, self.turn)
        return await slices.run(lambda: work(slices.pause))

    def moment(self, ago_s: float = 0.0) -> Moment:
        """Return the present moment, or an earlier one."""
        return Moment(self.now() - ago_s, self.wall_clock.own_us() - ago_s * 1e6)

    def passed_s(self, since: Moment) -> float:
        """Return the seconds since a moment, by the clock that has advanced further."""
        return max(
            self.now() - since.steady_s,
            (self.wall_clock.own_us() - since.wall_us) / 1e6,
            0.0,
        )
