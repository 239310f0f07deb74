"""What head office does with the reports of shops, and with requests for a check."""

from __future__ import annotations

from typing import Any, cast

import msgspec
from msgspec.structs import replace
from twisted.logger import globalLogPublisher

from tests.support.groups.machines import MachinesCase, Reply
from tests.support.links.chain import RULES
from tests.support.links.shops import (
    NOW,
    content,
    pass_wall_time,
    send,
    token_of,
)
from tests.support.links.status_cases import new_report
from twisted_kvs.core.keys.link_rules import RULES_MAX, Rule
from twisted_kvs.links.calls.reports import (
    REPORT_BYTES_MAX,
    TEXT_MAX,
    Hold,
    Position,
    Reason,
    Report,
    RuleStatus,
)
from twisted_kvs.links.ends.check_turns import TURN_S, TURNS_MAX
from twisted_kvs.links.node_links import SURVEY_S

PULL, *_ = RULES.rules()


class ReportCase(MachinesCase):
    """A head office whose shops only report."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        self.office = self.machine(1)
        self.network.advance(1)

    def call(self, call: object, token: str = "") -> Reply:
        return send(self.office, call, token).reply

    def ask(self, path: str, body: object = b"") -> Reply:
        return self.office.ask("GET" if body == b"" else "POST", path, body)

    def report(self, report: Report, name: str = RULES.name) -> Any:
        return content(self.call(report, token_of(replace(RULES, name=name))))

    def link(self) -> Any:
        return self.ask("/kvs/links").fields["links"][0]


class LimitTests(ReportCase):
    """Each field of a report has a limit."""

    def test_refused(self) -> None:
        """A text, number or list above its limit gets a 400."""
        good, long = msgspec.to_builtins(new_report()), "x" * 50_000
        rule = msgspec.to_builtins(PULL)
        for fields in (
            *({name: long} for name in ("release", "cluster", "run", "check")),
            *({name: 1e300} for name in ("contact", "at", "run_s", "clock_changes")),
            {"last_reason": Reason(long, NOW)},
            {"rules": [{"rule": rule | {"name": long}, "state": "live"}]},
            {"rules": [{"rule": rule | {"db": 10**30}, "state": "live"}]},
            {"rules": [RuleStatus(PULL, "held", hold=Hold(long))]},
            {"positions": [Position(PULL, long)]},
            {"positions": [Position(PULL, "")] * (RULES_MAX + 1)},
        ):
            self.assertEqual(self.call(good | fields).status, 400, f"{fields!r:.99}")

    def test_long_prefixes_are_shortened(self) -> None:
        """A shop cannot make head office store more with the field ``allow``."""
        long = Report("0.9.0", 30, 0, [], allow=("x" * 1000,) * 32)
        short = msgspec.json.encode(long.shortened(REPORT_BYTES_MAX))
        self.assertLess(len(short), REPORT_BYTES_MAX)

    def test_the_longest_report_is_shortened(self) -> None:
        """A shortened report fits the limit, and keeps the hold of each rule."""
        text = "x" * TEXT_MAX
        rules = [Rule("pull", f"{n:040}") for n in range(RULES_MAX)]
        hold = Hold("h" * 16, deletes=5, examples=[text] * 10)
        long = replace(
            new_report(),
            rules=[RuleStatus(rule, "held", text, hold=hold) for rule in rules],
            positions=[Position(rule, text * 40) for rule in rules],
        )
        short = long.shortened(REPORT_BYTES_MAX)
        self.assertLess(len(msgspec.json.encode(short)), REPORT_BYTES_MAX)
        self.assertEqual([r.hold and r.hold.deletes for r in short.rules], [5] * 32)

    def test_only_its_own_rules_are_counted(self) -> None:
        """A shop does not learn how many keys another prefix has."""
        self.ask(
            "/v1/commands", {"commands": [["MSET", "price:1", "1", "wage:1", "1"]]}
        )
        rules = PULL, Rule("pull", "wage:")
        report = replace(
            new_report(),
            rules=[RuleStatus(rule, "behind") for rule in rules],
            positions=[Position(rule, "") for rule in rules],
        )
        backlogs = self.report(report)["backlogs"]
        counts = {one["rule"]["name"]: one["waiting"] for one in backlogs}
        self.assertEqual(counts, {"price:": 1})

    def test_a_wrong_checkpoint(self) -> None:
        """The number of keys that wait is then unknown."""
        positions = [Position(PULL, "no checkpoint \N{SNOWMAN}")]
        self.report(replace(new_report(state="behind"), positions=positions))
        self.assertTrue(self.link()["rules"][0]["more_may_wait"])


class CheckTests(ReportCase):
    """``POST /kvs/links/check``."""

    def setUp(self) -> None:
        super().setUp()
        self.events: list[Any] = []
        globalLogPublisher.addObserver(observer := cast(Any, self.events.append))
        self.addCleanup(globalLogPublisher.removeObserver, observer)

    def check(self, *names: str) -> None:
        self.assertEqual(self.ask("/kvs/links/check", {"links": names}).status, 200)

    def test_not_live_until_checked(self) -> None:
        """The mirrors are behind from the request on, before the shop hears of it."""
        first = self.report(new_report())["check"]
        self.report(new_report(first))
        self.assertEqual(self.link()["state"], "live")
        self.check("shop7")
        states = [rule["state"] for rule in self.link()["rules"]]
        self.assertEqual(states, ["behind", "behind", "live", "live"])
        second = self.report(new_report(first))["check"]
        self.assertEqual(self.link()["state"], "behind")
        self.report(new_report(second))
        self.assertEqual(self.link()["state"], "live")

    def test_shops_take_turns(self) -> None:
        """A turn is free again when its shop has finished, or takes too long."""
        names = [f"shop{n}" for n in range(3 * TURNS_MAX)]
        [old] = {self.report(new_report(), name)["check"] for name in names}
        self.check()

        def hear(names: list[str]) -> list[str]:
            checks = [self.report(new_report(old), name).get("check") for name in names]
            return [*filter(None, checks)]

        heard = hear(names)
        self.assertEqual(len(heard), TURNS_MAX)
        self.report(new_report(heard[0]), names[0])
        self.assertEqual(len(hear(names[TURNS_MAX:])), 1)
        self.network.advance(TURN_S)
        self.assertEqual(len(hear(names[TURNS_MAX + 1 :])), TURNS_MAX)

    def test_repairs_are_counted_and_logged(self) -> None:
        """Each repair counts once, although reports repeat and two links run."""
        for run, repaired in zip("aaabbab", (3, 3, 4, 0, 2, 4, 2), strict=True):
            self.report(replace(new_report(repaired=repaired), run=run))
        self.network.advance(SURVEY_S)
        line = b'kvs_link_repaired_keys_total{end="office",link="shop7"} 6.0'
        self.assertIn(line, self.ask("/metrics").body)
        counts = [e["count"] for e in self.events if "repaired" in e["log_format"]]
        self.assertEqual(counts, [3, 1, 2])

    def test_refused(self) -> None:
        """The body names links that exist."""
        self.report(new_report())
        for body in {"links": ["other"]}, {}, b"\xff":
            self.assertEqual(self.ask("/kvs/links/check", body).status, 400)
