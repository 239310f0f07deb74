"""The call by which a link tells both ends its status."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

from msgspec import Meta

from twisted_kvs.core.keys.link_rules import RULES_MAX, Rule

from .base import Call, Count, Message, Text

State: TypeAlias = Literal["live", "behind", "cut", "held"]
"""The state of a link or rule, from the best to the worst: up to date, behind, cut off
from head office, or waiting for an operator."""
Choice: TypeAlias = Literal["continue", "fill"]
"""How an operator resumes a held rule."""


class Hold(Message, frozen=True):
    """Why a rule waits for an operator, and what it would do when it goes on."""

    id: Text
    """Stays the same until the rule goes on."""
    counted_at: float = 0.0
    deletes: Count = 0
    """How many keys only the target has."""
    replaces: Count = 0
    """How many keys both ends have."""
    examples: Annotated[list[Text], Meta(max_length=10)] = []
    """The names of some keys that only the target has."""
    repeats: Count = 0
    """How many elements of the source's list may have arrived before."""
    lost: Count = 0
    """How many elements have left the source, and are missing at the target."""


class RuleStatus(Message, frozen=True):
    """The state and the backlog of one rule."""

    rule: Rule
    state: State
    reason: Text = ""
    waiting: Count = 0
    """The elements in the source's list, or the large values that are not copied."""
    hold: Hold | None = None


class Reported(Message, frozen=True):
    """The answer to ``Report``."""

    choices: dict[str, Choice] = {}
    """What operators have chosen, by the id of the hold."""
    token: str = ""
    """A renewed access token for the shop."""
    wait_s: float = 0.0
    """How long the rules must wait after an outage, as many shops reconnect at once."""
    protocol: int = 0
    """The protocol version that all members of this end speak; 0.8.0 names none."""


class Report(Call[Reported], frozen=True):
    """Store the status of the link, for operators."""

    release: Text
    every_s: Annotated[float, Meta(gt=0, le=3600)]
    """The longest time until the next ``Report``."""
    contact: float
    """When the shop has last reached head office, by the shop's clock; 0: never."""
    rules: Annotated[list[RuleStatus], Meta(max_length=RULES_MAX)]
    is_back: bool = False
    """Whether this is the first ``Report`` after an outage of the line."""


CALLS = (Report,)
