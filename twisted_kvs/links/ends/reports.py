"""
What each end of a link keeps for operators: the last ``Report``, and their choices.

Both are stored as keys, so every node of the cluster can show them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, TypeVar, get_args

import msgspec
from msgspec.structs import replace

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.queries.linked_keys import SHOPS
from twisted_kvs.links.calls.reports import Choice, Report, Reported, RuleStatus, State

from .store import Command, LinkStore, record_key

SILENT_REPORTS = 2.5
"""A link counts as cut off if no report has come for so many of its intervals."""
LENGTHS_MAX = 100
"""How many lists have their length read in one turn."""
_T = TypeVar("_T")
_STATES = get_args(State)


class StoredReport(msgspec.Struct, frozen=True):
    """A report, and when it has arrived, in seconds since the epoch."""

    at: float
    report: Report


class _Issued(msgspec.Struct, frozen=True):
    """A part of what head office stores about a shop."""

    name: str
    issued: float


class LinkStatus(msgspec.Struct, frozen=True):
    """One link, as this cluster knows it."""

    name: str
    end: Literal["office", "shop"]
    """What this cluster is for the link."""
    state: State
    """The worst state of its rules."""
    last_contact: float | None
    """In seconds since the epoch, by this cluster's clock."""
    release: str
    """The release that the shop runs."""
    waiting: int
    """The sum of ``RuleStatus.waiting`` over its rules."""
    rules: list[RuleStatus]


def _decode(value: bytes | None, kind: type[_T]) -> _T | None:
    """Return a stored JSON value; None if it is missing, or a client has written it."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(value or b"", type=kind)
    return None


@dataclass(frozen=True)
class LinkReports:
    """Stores and reads reports and choices; ``shop`` is empty in the shop itself."""

    store: LinkStore

    async def value(self, key: str, kind: type[_T]) -> _T | None:
        read = await self.store.read(key)
        return _decode(read.version.value if read.version else None, kind)

    async def _choices(self, shop: str) -> dict[Rule, tuple[str, Choice]]:
        kind = list[tuple[Rule, tuple[str, Choice]]]
        return dict(await self.value(record_key("resume", shop), kind) or ())

    async def save(self, shop: str, report: Report) -> Reported:
        """Store a report; return the choices, and forget the used choices."""
        now = self.store.node.runtime.wall_us() / 1e6
        writes = [_write(record_key("report", shop), StoredReport(now, report))]
        choices = await self._choices(shop)
        live = {one.rule for one in report.rules if one.state == "live"}
        if live & choices.keys():
            choices = {rule: one for rule, one in choices.items() if rule not in live}
            writes.append(_write(record_key("resume", shop), [*choices.items()]))
        # Answer even if writes are refused: the shop needs choices and access token.
        with suppress(KVSError):
            await self.store.write(*writes)
        return Reported(
            dict(choices.values()), protocol=self.store.node.protocol.version
        )

    async def choose(
        self, shop: str, holds: Mapping[Rule, str], choice: Choice
    ) -> None:
        """Store an operator's choice for the holds with these ids."""
        choices = await self._choices(shop)
        choices |= {rule: (hold, choice) for rule, hold in holds.items()}
        await self.store.write(_write(record_key("resume", shop), [*choices.items()]))

    async def issued(self) -> dict[str, float]:
        """
        Return for each shop when the newest link file that it has used was issued.
        """
        entries = await self.store.entries(encoded_key(0, SHOPS.encode()))
        shops = [_decode(entry.value, _Issued) for entry in entries]
        return {one.name: one.issued for one in shops if one}

    async def survey(self) -> list[LinkStatus]:
        """Return this cluster's own link, if it is a shop, and its shops' links."""
        store, links = self.store, dict[str, LinkRules]()
        if own := store.node.linked_keys.own:
            links[""] = own
        for entry in await store.entries(encoded_key(0, SHOPS.encode())):
            if rules := _decode(entry.value, LinkRules):
                links[rules.name] = rules
        prefix = record_key("report", "")
        entries = await store.entries(encoded_key(0, prefix.encode())) if links else []
        reports = {one.key.removeprefix(prefix): one.value for one in entries}
        lengths, now = await self._lengths(links), store.node.runtime.wall_us() / 1e6
        return [
            _status(shop, rules, _decode(reports.get(shop), StoredReport), lengths, now)
            for shop, rules in links.items()
        ]

    async def _lengths(
        self, links: Mapping[str, LinkRules]
    ) -> dict[tuple[str, Rule], int]:
        """Return the length of each list whose source is this cluster."""
        lists = [
            (shop, rule)
            for shop, rules in links.items()
            for rule in rules.rules()
            if rule.kind == ("receive" if shop else "send")
        ]
        lengths: dict[tuple[str, Rule], int] = {}
        for start in range(0, len(lists), LENGTHS_MAX):
            part = lists[start : start + LENGTHS_MAX]
            commands: list[Command] = [(r.db, [b"LLEN", r.name_at(n)]) for n, r in part]
            await self.store.node.runtime.turn.wait_for_time()
            with suppress(KVSError):  # The queue itself reports a wrong type.
                lengths.update(zip(part, await self.store.run(*commands), strict=True))
        return lengths


def _write(key: str, value: object) -> Write:
    return Write(key, msgspec.json.encode(value))


def _status(
    shop: str,
    link: LinkRules,
    stored: StoredReport | None,
    lengths: Mapping[tuple[str, Rule], int],
    now: float,
) -> LinkStatus:
    report = stored.report if stored else Report("", 1, 0, [])
    is_silent = not stored or now - stored.at > SILENT_REPORTS * report.every_s
    reason = (
        "the shop does not report"
        if shop
        else "the primary does not run the link, or cannot write"
    )
    reported, rules = {status.rule: status for status in report.rules}, []
    for rule in link.rules():
        status = reported.get(rule) or RuleStatus(
            rule, "behind", "the shop does not run it"
        )
        if is_silent:
            status = replace(status, state="cut", reason=reason)
        rules.append(replace(status, waiting=lengths.get((shop, rule), status.waiting)))
    return LinkStatus(
        name=link.name,
        end="office" if shop else "shop",
        state=max((status.state for status in rules), key=_STATES.index, default="cut"),
        last_contact=(stored.at if shop and stored else report.contact) or None,
        release=report.release,
        waiting=sum(status.waiting for status in rules),
        rules=rules,
    )
