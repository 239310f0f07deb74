"""
What a shop has learned of its setup, and which rules it therefore runs, without I/O.

Head office drops ``pull offer:``.  The offers stay in the shop, whose clients now
change them.  A month later the rule is added again.  With its old record the mirror
would go on, and its check would delete what the clients have written.  So the shop
deletes the record in the write that drops the rule.  The mirror is new then, and
holds.

A new ``pull session:`` holds in the same way.  But its keys are none of head office's
business, so only an operator in the shop can let it go on.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from msgspec.structs import asdict

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.queries.linked_keys import StoredRules
from twisted_kvs.links.calls.reports import Route, Setup

from .allowance import Allowance, is_under

PULLED_MAX = 100


class Learned(StoredRules, frozen=True):
    """What a shop stores of its setup; the inherited fields have the rules it runs."""

    setup_id: str = ""
    wanted: tuple[Rule, ...] = ()
    """All rules of the setup, also those that the shop's file does not allow."""
    pulled: tuple[Rule, ...] = ()
    """Dropped rules that have left keys of head office in the shop."""


class Memory(Protocol):
    """The store of a shop.  Its methods fail only with a ``KVSError``."""

    async def load(self) -> Learned | None:
        """Return what the shop has learned with its present file."""

    async def save(self, learned: Learned, dropped: list[Rule]) -> None:
        """Store what it has learned, and delete the records of these mirrors."""

    async def recorded_rules(self) -> list[Rule]:
        """Return the rules that have a record in the shop, also dropped ones."""


class Router(Protocol):
    """Chooses the addresses at which a shop dials head office."""

    @property
    def obstacle(self) -> str:
        """Why the shop does not use all the addresses that head office has named."""

    async def load(self) -> None:
        """Go on with the stored addresses, which needs no line."""

    async def hear(self, cluster: str, route: Route | None) -> None:
        """Store the identity that head office has answered with, and its new route."""


@dataclass(eq=False)
class Follower:
    """The rules of a shop."""

    allowance: Allowance
    memory: Memory

    def __post_init__(self) -> None:
        self.setup_id = ""
        self.wanted = self.rules = self.allowance.in_file.rules()
        self._pulled: tuple[Rule, ...] = ()

    @property
    def name(self) -> str:
        return self.allowance.in_file.name

    @property
    def refused(self) -> dict[Rule, str]:
        """The rules that head office wants and the shop does not run, with reasons."""
        refused = [one for one in self.wanted if one not in self.rules]
        return {one: self.allowance.refusal(one) for one in refused}

    def may_replace(self, rule: Rule) -> bool:
        """Whether head office may see and replace the keys that a new pull finds."""
        return self.allowance.may_replace(rule) or is_under(rule, self._pulled)

    async def load(self) -> None:
        """Go on from the last setup, which needs no line."""
        if learned := await self.memory.load():
            self._use(learned)
            if self._allowed(self.wanted) != self.rules:  # The file was edited.
                await self._learn(learned.setup_id, self.wanted)

    async def follow(self, setup: Setup) -> None:
        """Store a setup, and take its rules."""
        try:
            setup.rules.check()
        except BadConfiguration:
            return  # No head office of this release sends such rules.
        await self._learn(setup.id, setup.rules.rules())

    async def dropped_queues(self) -> list[Rule]:
        recorded = await self.memory.recorded_rules()
        return [one for one in recorded if not (one.is_mirror or one in self.rules)]

    def _allowed(self, rules: list[Rule]) -> list[Rule]:
        return [one for one in rules if not self.allowance.refusal(one)]

    async def _learn(self, setup_id: str, wanted: list[Rule]) -> None:
        rules = self._allowed(wanted)
        # An earlier file may have left the record of a rule that is new now.
        dropped = [
            one
            for one in await self.memory.recorded_rules()
            if one.is_mirror and not (one in rules and one in self.rules)
        ]
        pulled = dict.fromkeys([*self._pulled, *(one.in_shop for one in dropped)])
        learned = Learned(
            **asdict(LinkRules.of("", rules)),
            setup_id=setup_id,
            wanted=tuple(wanted),
            pulled=tuple(one for one in pulled if one.kind == "pull")[-PULLED_MAX:],
        )
        await self.memory.save(learned, dropped)
        self._use(learned)

    def _use(self, learned: Learned) -> None:
        self.setup_id, self._pulled = learned.setup_id, learned.pulled
        self.wanted, self.rules = [*learned.wanted], learned.rules()
