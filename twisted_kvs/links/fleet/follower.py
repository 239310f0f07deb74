"""
Lets a shop follow the rules that head office sets, without losing keys of its own.

A shop's setup is the rules that head office has stored for it.  Each mirror has a
record of its progress at its target, which for a ``--pull`` is the shop::

    head office   drops the rule "pull price:"; the prices stay, as ordinary keys
    shop          SET price:own b
    head office   adds "pull price:" again

If the shop only stopped and started the rule, the mirror would go on from its old
record.  It would compare the two ends, and delete ``price:own``.  So the shop deletes
the record in the write that drops the rule.  The mirror is then new, finds keys under
its prefix, and holds: it waits until an operator chooses to replace them.

A mistaken ``pull session:`` holds in the same way.  But these keys never came from head
office, and the shop's file does not allow the prefix.  So only an operator in the shop
can let the rule go on.  Meanwhile the shop must still write its sessions, so the pull
is unclaimed: its keys become read-only only when it goes on (``claim``).

Two nodes may run the link for a while.  The slower one would take the other's new
mirror for an old one, and delete its record.  So each node loads the stored setup
before a change, and saves only if that is unchanged.

``Link`` calls ``load`` at its start, and ``follow`` when the answer to a report has a
new setup.  It then runs ``Follower.rules``.  This module does no I/O.

The cases are ``test_dropped_mirror_is_new_when_it_returns`` and
``test_held_pull_leaves_the_keys_writable`` in ``links/test_fleet.py``.  See
``docs/reference/links.md#changes``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from msgspec.structs import asdict, replace

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.links.calls.reports import Addresses, Route, Setup
from twisted_kvs.links.linked_keys import StoredRules

from .allowance import Allowance, is_under
from .edits import Edit, edited_rules

DROPPED_MAX = 100
"""How many dropped rules a shop remembers."""


class Learned(StoredRules, frozen=True):
    """What a shop stores of its setup; the inherited fields have the rules it runs."""

    setup_id: str = ""
    wanted: tuple[Rule, ...] = ()
    """All rules of the setup, also those that the shop's file does not allow."""
    added_by: dict[str, str] = {}
    """By ``Rule.id``: the change that has last added a rule, unless the file has."""
    dropped: tuple[Rule, ...] = ()
    """The pulls that have left keys of head office in the shop, and the queues that may
    have left a batch at both ends."""


class Memory(Protocol):
    """The store of a shop.  Its methods fail only with a ``KVSError``."""

    @property
    def file_id(self) -> str:
        """The ``LinkFile.id`` with which the node runs."""

    async def load(self) -> tuple[Learned | None, str]:
        """Return what the shop has learned with its present file, and an ETag."""

    async def save(self, learned: Learned, etag: str, mirrors: list[Rule]) -> None:
        """
        Store the setup, and delete the records of these mirrors, unless the ETag has
        changed.
        """

    async def recorded_rules(self) -> list[Rule]:
        """Return the rules that have a record in the shop, also dropped ones."""


class Router(Protocol):
    """Chooses the addresses at which a shop dials head office."""

    @property
    def obstacle(self) -> str:
        """Why the shop does not use all the addresses that head office has named."""

    @property
    def addresses(self) -> Addresses | None:
        """The addresses that the shop has; None if it does not dial."""

    @property
    def ca_id(self) -> str:
        """Names the CA that the shop has stored last; empty for those of the system."""

    async def load(self) -> None:
        """Use the stored addresses; this works while head office is unreachable."""

    async def hear(self, cluster: str, route: Route | None) -> None:
        """Store the identity that head office has answered with, and its new route."""


@dataclass(eq=False)
class Follower:
    """The rules of a shop."""

    allowance: Allowance
    memory: Memory

    def __post_init__(self) -> None:
        rules = self.allowance.in_file.rules()
        self._of_file = Learned(**asdict(LinkRules.of("", rules)), wanted=tuple(rules))
        self._etag = ""
        self._use(self._of_file)

    def _use(self, learned: Learned) -> None:
        self._learned = learned
        self.setup_id, self.rules = learned.setup_id, learned.rules()

    @property
    def name(self) -> str:
        return self.allowance.in_file.name

    @property
    def refused(self) -> dict[Rule, str]:
        """The rules that head office wants and the shop does not run, with reasons."""
        refused = [one for one in self._learned.wanted if one not in self.rules]
        return {one: self.allowance.refusal(one) for one in refused}

    @property
    def dropped_queues(self) -> list[Rule]:
        return [one for one in self._learned.dropped if not one.is_mirror]

    def added_by(self, rule: Rule) -> str:
        """Return the id of the change or the file that has added a rule."""
        return self._learned.added_by.get(rule.id, self.memory.file_id)

    def may_replace(self, rule: Rule) -> bool:
        """Whether head office may see and replace the keys that a new pull finds."""
        pulled = [one for one in self._learned.dropped if one.is_mirror]
        return self.allowance.may_replace(rule) or is_under(rule, pulled)

    async def load(self) -> None:
        """
        Take the rules of the stored setup, or else of the file; this needs no line.
        """
        learned, self._etag = await self.memory.load()
        if learned:
            self._use(learned)
            if self._allowed(learned) != self.rules:  # The file was edited.
                await self._learn(learned)
            return
        self._use(self._of_file)
        recorded = await self.memory.recorded_rules()
        if dropped := [one for one in recorded if one not in self.rules]:
            # Only head office knows which rules outlast a newer file.  A pull that was
            # dropped meanwhile would hold, so keep the pulls until it has answered.
            pulls = [Edit(add=one) for one in dropped if one.kind == "pull"]
            kept = LinkRules.of("", edited_rules(self.name, self.rules, pulls)[0])
            self._use(Learned(**asdict(kept), wanted=tuple(kept.rules())))
            await self._learn(self._learned, *dropped)

    async def follow_file(self) -> None:
        """Take the rules of the file, since head office has no other setup."""
        if {*self._learned.wanted} != {*self._of_file.wanted}:
            await self._learn(replace(self._learned, wanted=self._of_file.wanted))

    async def follow(self, setup: Setup) -> None:
        """Store a setup, and take its rules; call ``load`` first."""
        try:
            setup.rules.check()
        except BadConfiguration:
            return  # No head office of this release sends such rules.
        wanted, added_by = tuple(setup.rules.rules()), setup.added_by
        await self._learn(
            replace(self._learned, setup_id=setup.id, wanted=wanted, added_by=added_by)
        )

    async def forget(self, queue: Rule) -> None:
        """Stop comparing the ends of a dropped queue, after an operator's choice."""
        learned, etag = await self.memory.load()
        if learned:
            others = tuple(one for one in learned.dropped if one != queue)
            await self.memory.save(replace(learned, dropped=others), etag, [])

    async def claim(self, pull: Rule) -> bool:
        """Make the keys of a new pull read-only; return False if they were already."""
        if pull not in self._learned.unclaimed:
            return False
        learned, etag = await self.memory.load()
        if learned is None or pull not in learned.unclaimed:
            return False
        others = tuple(one for one in learned.unclaimed if one != pull)
        await self.memory.save(replace(learned, unclaimed=others), etag, [])
        return True

    def _allowed(self, learned: Learned) -> list[Rule]:
        return [one for one in learned.wanted if not self.allowance.refusal(one)]

    async def _learn(self, learned: Learned, *dropped: Rule) -> None:
        rules = self._allowed(learned)
        # A late call or an import may have left the record of a rule that is new now.
        mirrors = [
            one
            for one in await self.memory.recorded_rules()
            if one.is_mirror and not (one in rules and one in self.rules)
        ]
        pulls = [one for one in mirrors if one.kind == "pull"]
        queues = [one for one in (*dropped, *self.rules) if not one.is_mirror]
        gone = dict.fromkeys([*learned.dropped, *pulls, *queues])
        kept = [one for one in gone if one.is_mirror or one not in rules]
        claimed = [
            one
            for one in self.rules
            if one.kind == "pull" and one not in self._learned.unclaimed
        ]
        # A choice of head office may arrive days later, and must find no newer keys.
        claimed += [one for one in kept if one.is_mirror]
        unclaimed = [
            one
            for one in rules
            if one.kind == "pull"
            and not (self.allowance.may_replace(one) or is_under(one, claimed))
        ]
        learned = replace(
            learned,
            **asdict(LinkRules.of("", rules)),
            unclaimed=tuple(unclaimed),
            dropped=tuple(kept[-DROPPED_MAX:]),
        )
        await self.memory.save(learned, self._etag, mirrors)
        self._use(learned)
