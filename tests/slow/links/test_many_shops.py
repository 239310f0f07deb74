"""Head office keeps answering while it works for many shops."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from cProfile import Profile

from hypothesis import given
from hypothesis.strategies import builds, lists, sampled_from, text
from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.cli.machines import CommandsCase
from tests.support.links.chain import RULES, ChainCase
from tests.support.links.several_shops import ShopsCase
from tests.support.links.shops import (
    NOW,
    content,
    pass_wall_time,
    send,
    status_report,
    token_of,
)
from twisted_kvs.core.keys.link_rules import KINDS, LinkRules, Rule
from twisted_kvs.links import node_links
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.fleet import overlaps
from twisted_kvs.links.office import registry
from twisted_kvs.links.office.fleet_commands import DELETING_S
from twisted_kvs.links.office.office import CALLS_MAX
from twisted_kvs.links.office.registry import KNOWN_S, Records, Registry

COUNTED = "twisted_kvs/links/", "twisted_kvs/cli/", "link_rules.py"
_NAMES = text("ab:", min_size=1, max_size=3)
_AT_OFFICE = sampled_from(["", "a", "ab:", "{shop}", "a{shop}:"])
RULE_LISTS = lists(
    builds(Rule, sampled_from(KINDS), _NAMES, at_office=_AT_OFFICE),
    max_size=3,
    unique=True,
)


class WaitingTests(ChainCase):
    """The first contacts of shops wait for each other."""

    def test_many_wait_for_a_slow_write(self) -> None:
        """All get an answer, also if none of them has anything left to write."""
        self.start()
        shops, written = Registry(LinkStore(self.office.nodes()[0])), Deferred[None]()

        async def update(records: Records) -> None:
            if not written.called:
                await written

        calls = [
            ensureDeferred(shops.updating(update, KNOWN_S)) for _ in range(CALLS_MAX)
        ]
        self.advance(1)
        written.callback(None)
        self.advance(1)
        self.assertEqual([*map(self.successResultOf, calls)], [None] * CALLS_MAX)


class WorkTests(CommandsCase):
    """Ten times as many shops cost at most 15 times as many calls of functions."""

    def work(self, count: int, nodes: int) -> Counter[str]:
        """Return the calls in each step, by head office and the command together."""
        self.setUp()
        pass_wall_time(self)
        # These readings of all records depend on the time, and not on the shops.
        self.patch(node_links, "SURVEY_S", 1e6)
        self.patch(registry, "KNOWN_S", 1e6)
        office, calls = self.cluster(nodes, 1, 3), Counter[str]()
        names = [f"shop{number}" for number in range(count)]

        @contextmanager
        def counting(step: str) -> Iterator[None]:
            with Profile() as profile:
                yield
            calls[step] = sum(
                one.callcount
                for one in profile.getstats()
                if any(part in getattr(one.code, "co_filename", "") for part in COUNTED)
            )

        def run(line: str, status: int = 0) -> None:
            with counting(line):
                self.kvs(office[0], *line.split(), status=status)

        for step, issued in ("first contacts", NOW), ("new files", NOW + 1):
            with counting(step):
                for number, name in enumerate(names):
                    token = token_of(replace(RULES, name=name), now=issued)
                    report = status_report(held=True)
                    content(send(office[number % nodes], report, token).reply)
                    self.network.advance(0.5)
        for line in "link ls", "status", "link set --all --receive work":
            run(line)
        run("link check --all --no-wait", status=1)  # A held link cannot check.
        run("link resume")
        with counting("metrics"):
            office[0].ask("GET", "/metrics")
        for name in names:
            office[0].put(f"{name}:jobs")
        run("link rm --all --force")
        run("link rm --all --delete-keys")
        return calls

    def assert_linear(self, nodes: int) -> None:
        few, many = self.work(20, nodes), self.work(200, nodes)
        ratios = {step: round(many[step] / few[step], 1) for step in few}
        self.assertEqual({step: r for step, r in ratios.items() if r > 15}, {})

    def test_one_node(self) -> None:
        self.assert_linear(1)

    def test_shops_spread_over_nodes(self) -> None:
        self.assert_linear(2)


class RemovalTests(ShopsCase):
    """``--delete-keys`` searches from the first shop in each request."""

    def test_slow_search(self) -> None:
        """A request whose search is slow still deletes more than one batch."""
        self.start()
        self.shop("MSET", *(word for n in range(900) for word in (f"sale:{n}", 1)))
        self.advance(10)
        etags = LinkStore.etags

        async def slowly(store: LinkStore, keys: list[str]) -> dict[str, str]:
            await deferLater(store.node.runtime.clock, 2 * DELETING_S)
            return await etags(store, keys)

        self.patch(LinkStore, "etags", slowly)
        answer = self.remove("shop7", delete_keys=True)
        self.assertEqual((answer.deleted_keys, answer.has_more), (900, False))


class IndexTests(SynchronousTestCase):
    """A first contact compares a shop with few others."""

    @given(lists(RULE_LISTS, min_size=2, max_size=6))
    def test_no_overlap_is_missed(self, rule_lists: list[list[Rule]]) -> None:
        shops = [
            LinkRules.of("ab"[n % 2] * (n + 1), r) for n, r in enumerate(rule_lists)
        ]
        index, found = (
            overlaps.ClaimIndex(shops),
            overlaps.overlaps(overlaps.claims_of(shops)),
        )
        for claim in overlaps.claims_of(shops):
            near = [one for one in shops if one.name in index.near(claim)]
            few = overlaps.overlaps([claim, *overlaps.claims_of(near)])
            self.assertEqual(claim in few, claim in found, claim)


class OverlapTests(SynchronousTestCase):
    """The comparison of all rules blocks the node while it runs."""

    def test_rule_that_reaches_all_shops(self) -> None:
        """A wrong prefix for all shops costs one step a rule, not one for each pair."""
        shops = [LinkRules(f"shop{n}", ("shop",), ("sale:",)) for n in range(200)]
        claims, reasons = overlaps.claims_of(shops), list[object]()
        self.patch(overlaps, "_reason", lambda *pair: reasons.append(pair))
        self.assertEqual({*overlaps.overlaps(claims)}, {*claims})
        self.assertEqual(len(reasons), len(claims))
