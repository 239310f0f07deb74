"""
Stores what each end of a link keeps for operators.

That is the link's last status ``Report``, the operators' choices for held rules, and
their requests for a new count of these or for a check of the mirrors, and the holds
that their last preview has shown.  All are stored as keys, so every node of the cluster
can show them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Container, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

import msgspec
from msgspec.structs import replace
from twisted.logger import Logger

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.requests import WRITES_MAX, Write
from twisted_kvs.core.versions import etag
from twisted_kvs.links.calls.reports import (
    REPORT_BYTES_MAX,
    Backlog,
    Choice,
    Position,
    Report,
    Reported,
    RulePause,
    RuleStatus,
)
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.linked_keys import SHOPS, LinkedKeys
from twisted_kvs.links.pause import CHECK, PAUSE, Pause
from twisted_kvs.links.status import (
    LinkStatus,
    StoredReport,
    joined,
    shown,
    with_backlogs,
)

from .backlogs import Backlogs
from .check_turns import CheckTurns
from .pauses import with_pause
from .store import IDENTITY, Command, LinkStore, decoded, record_key, value_of

COUNT_TTL_S = 3600
"""For how long a request for a count, and the preview that shows it, are kept."""
LENGTHS_MAX = 100
"""How many lists have their length read in one reactor turn."""
_T = TypeVar("_T")


class LinkReports:
    """Stores and reads reports and choices; ``shop`` is empty in the shop itself."""

    _log = Logger()

    def __init__(self, store: LinkStore) -> None:
        self.store = store
        self._backlogs, self._turns = Backlogs(store.node), CheckTurns()

    def _wall_s(self) -> float:
        return self.store.node.runtime.wall_us() / 1e6

    def _new_id(self) -> str:
        return f"{self.store.node.runtime.rng.getrandbits(64):016x}"

    async def _bytes(self, key: str) -> bytes | None:
        return value_of(await self.store.read(key))

    async def value(self, key: str, kind: type[_T]) -> _T | None:
        return decoded(await self._bytes(key), kind)

    async def _values(self, prefix: str) -> dict[str, bytes | None]:
        entries = await self.store.entries(encoded_key(0, prefix.encode()))
        return {one.key: one.value for one in entries}

    async def _choices(self, shop: str) -> dict[Rule, tuple[str, Choice]]:
        kind = list[tuple[Rule, tuple[str, Choice]]]
        return dict(await self.value(record_key("resume", shop), kind) or ())

    async def save(self, shop: str, report: Report) -> Reported:
        """Store a report, and return this end's choices, counts and requests."""
        node, key = self.store.node, record_key("report", shop)
        old = await self.value(key, StoredReport)
        requests = {one: await self._bytes(one) for one in _check_keys(shop)}
        check, now = _check_id(shop, requests, report), self._wall_s()
        # Store a short report, because each survey reads the reports of all shops.
        short = report.shortened(REPORT_BYTES_MAX) if shop else report
        stored = joined(old, short, check=check, now=now, at_office=bool(shop))
        self._log_news(shop, old, stored)
        others = stored.other_clusters(now)
        choices, writes = await self._choices(shop), [_write(key, stored)]
        is_shared = others == "active" or report.is_shared
        if obsolete := choices.keys() if is_shared else _ended(choices, report):
            choices = {r: one for r, one in choices.items() if r not in obsolete}
            writes.append(_write(record_key("resume", shop), [*choices.items()]))
        # Answer even if writes are refused: the shop needs choices and access token.
        with suppress(KVSError):
            await self.store.write(*writes)
        may_hear = self._turns.may_hear(shop, report, check, node.runtime.now())
        pause = Pause.decode(await self._bytes(PAUSE))
        reasons = {one.rule: pause.reason(shop, one.rule) for one in report.rules}
        answer = Reported(
            dict(choices.values()),
            protocol=node.protocol.version,
            at=round(now, 3),
            backlogs=await self._count(shop, stored),
            check=check if may_hear else "",
            others=others,
            count=await self._count_request(shop, report),
            cluster=await self.identity(),
            pauses=[RulePause(rule, why) for rule, why in reasons.items() if why],
        )
        return answer if shop else replace(answer, last_reason=stored.latest_reason())

    async def _count_request(self, shop: str, report: Report) -> str:
        if not any(one.hold for one in report.rules):
            return ""
        return await self.value(record_key("count", shop), str) or ""

    async def _count(self, shop: str, stored: StoredReport) -> list[Backlog]:
        """Return the backlogs for the answer to a report."""
        late = _late(stored.report.rules, stored, shop)
        # Do not count for a shop that returns: a thousand may, and most catch up.
        if not late or stored.report.is_back:
            return []
        if shop:  # A shop must not learn how many keys any other prefix has.
            link = await self.value(SHOPS + shop, LinkRules)
            late = [one for one in late if link and one.rule in link.rules()]
        return (await self._backlogs.count({shop: late}))[shop]

    async def identity(self) -> str:
        """
        Return the identity of this cluster; empty while it cannot store one.

        The identity names the write of a key, not its value.  So another cluster that
        imports the key has another identity.
        """
        read = await self.store.read(IDENTITY)
        if read.version and read.version.value:
            return etag([read.version.dot])
        with suppress(KVSError):
            return await self.store.write(_write(IDENTITY, self._new_id()))
        return ""

    async def identities(self) -> list[str]:
        """Return the identity, and those that other sides of a partition have had."""
        return [etag([one.dot]) for one in await self.store.siblings(IDENTITY)]

    def _log_news(self, shop: str, old: StoredReport | None, new: StoredReport) -> None:
        before = {one.rule: one.repaired for one in old.report.rules} if old else {}
        for status in new.report.rules:
            if (count := status.repaired - before.get(status.rule, 0)) > 0:
                self._log.warn(
                    "a check of the rule {rule!r}{of} has repaired {count} keys; an "
                    "import, a wrong clock or a start without the link may have "
                    "changed them",
                    rule=str(status.rule),
                    of=shop and f" of {shop}",
                    count=count,
                )
        was_shared = old and old.other_clusters(new.at) == "active"
        if new.other_clusters(new.at) == "active" and not was_shared:
            self._log.warn(
                "two machines run the link of {shop}; see: kvs status", shop=shop
            )

    async def choose(
        self, shop: str, holds: Mapping[Rule, str], choice: Choice
    ) -> None:
        """Store an operator's choice for the holds with these ids."""
        choices = await self._choices(shop)
        choices |= {rule: (hold, choice) for rule, hold in holds.items()}
        await self.store.write(_write(record_key("resume", shop), [*choices.items()]))

    async def takes_back(self, shop: str, rule: Rule) -> bool:
        """Whether an operator has chosen here to take back the keys of a rule."""
        _, choice = (await self._choices(shop)).get(rule, ("", ""))
        return choice == "take-back"

    async def ask_for_check(self, shops: Sequence[str] | None = None) -> None:
        """Store a request for a check of some links, or of all."""
        keys = [CHECK] if shops is None else [_check_keys(one)[1] for one in shops]
        await self._request(keys)

    async def ask_for_count(self, shops: Sequence[str]) -> str:
        """Store a request that the held rules of links count again; return its id."""
        return await self._request(
            [record_key("count", one) for one in shops], COUNT_TTL_S
        )

    async def _request(self, keys: list[str], ttl_s: int = 0) -> str:
        request = self._new_id()
        await self._store_all(dict.fromkeys(keys, request), ttl_s)
        return request

    async def note_preview(self, holds: Mapping[str, list[str]]) -> None:
        """Store for some shops the ids of the holds that an operator has seen."""
        values = {record_key("preview", shop): ids for shop, ids in holds.items()}
        await self._store_all(values, COUNT_TTL_S)

    async def _store_all(self, values: Mapping[str, object], ttl_s: int) -> None:
        writes = [replace(_write(*one), ttl_s=ttl_s) for one in values.items()]
        for start in range(0, len(writes), WRITES_MAX):
            await self.store.write(*writes[start : start + WRITES_MAX])

    async def last_reports(self) -> dict[str, Report]:
        """Return the last report of each shop."""
        prefix, reports = record_key("report", ""), {}
        for key, value in (await self._values(prefix)).items():
            await self.store.node.runtime.turn.wait_for_time()
            if stored := decoded(value, StoredReport):
                reports[key.removeprefix(prefix)] = stored.report
        return reports

    async def survey(
        self, shops: Collection[Shop], streaming: Container[str]
    ) -> list[LinkStatus]:
        """
        Return this cluster's own link, if it is a shop, and these shops' links.

        :param streaming: the shops that have a stream open.
        """
        links, settings = dict[str, LinkRules](), self.store.node.settings
        if (
            own := settings.link
            and LinkedKeys.of(settings, [await self._bytes(SHOPS)]).own
        ):
            links[""] = own
        links |= {one.name: one for one in shops}
        self._backlogs.drop_unused()
        if not links:
            return []
        reports = await self._values(record_key("report", ""))
        previews = await self._values(record_key("preview", ""))
        requests, now = await self._values(CHECK), self._wall_s()
        statuses, late = dict[str, LinkStatus](), dict[str, list[Position]]()
        pause = Pause.decode(await self._bytes(PAUSE))
        for shop, rules in links.items():
            await self.store.node.runtime.turn.wait_for_time()
            stored = decoded(reports.get(record_key("report", shop)), StoredReport)
            if stored and pause.restores:
                stored = with_pause(stored, shop, pause)
            check = _check_id(shop, requests, stored.report) if stored else ""
            lacks_stream = shop not in streaming
            status = shown(
                rules, stored, check=check, now=now, lacks_stream=lacks_stream
            )
            previewed = decoded(previews.get(record_key("preview", shop)), list[str])
            statuses[shop] = replace(status, previewed=previewed)
            is_known = stored and not status.is_shared
            late[shop] = (
                _late(status.rules, stored, shop) if stored and is_known else []
            )
        backlogs = await self._backlogs.count(late)
        for (shop, rule), length in (await self._lengths(links)).items():
            backlogs[shop].append(Backlog(rule, length))
        return [
            with_backlogs(status, {one.rule: one for one in backlogs[shop]})
            for shop, status in statuses.items()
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


def _ended(choices: Mapping[Rule, tuple[str, Choice]], report: Report) -> set[Rule]:
    """Return the rules that have gone on, or hold in another way than was chosen."""
    return {
        one.rule
        for one in report.rules
        if one.rule in choices
        and (one.state == "live" or (one.hold and one.hold.id != choices[one.rule][0]))
    }


def _check_keys(shop: str) -> tuple[str, str]:
    """Return the keys whose new value asks all links for a check, and one link."""
    return CHECK, f"{CHECK}:{shop}"


def _check_id(shop: str, requests: Mapping[str, bytes | None], report: Report) -> str:
    """Return an id that changes with each cause for a check."""
    causes = [*map(requests.get, _check_keys(shop)), report.clock_changes]
    return hashlib.sha256(msgspec.json.encode(causes)).hexdigest()[:12]


def _late(rules: list[RuleStatus], stored: StoredReport, shop: str) -> list[Position]:
    """Return the positions of the mirrors that start at this end, and lag."""
    # The source of a held mirror may lack the writes of its checkpoint.
    late = {one.rule for one in rules if one.state != "live" and not one.hold}
    kind = "pull" if shop else "push"
    return [
        one
        for one in stored.report.positions
        if one.rule in late and one.rule.kind == kind
    ]
