"""Head office keeps answering while it works for many shops."""

from __future__ import annotations

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.fleet import overlaps
from twisted_kvs.links.office.office import CALLS_MAX
from twisted_kvs.links.office.registry import KNOWN_S, Records, Registry

from .chain import ChainCase


class WaitingTests(ChainCase):
    """The first contacts of shops wait for each other."""

    def test_many_wait_for_a_slow_write(self) -> None:
        """All get an answer, also if none of them has anything left to write."""
        self.start()
        registry, written = (
            Registry(LinkStore(self.office.nodes()[0])),
            Deferred[None](),
        )

        async def update(records: Records) -> None:
            if not written.called:
                await written

        calls = [
            ensureDeferred(registry.updating(update, KNOWN_S)) for _ in range(CALLS_MAX)
        ]
        self.advance(1)
        written.callback(None)
        self.advance(1)
        self.assertEqual([*map(self.successResultOf, calls)], [None] * CALLS_MAX)


class OverlapTests(SynchronousTestCase):
    """The comparison of all rules blocks the node while it runs."""

    def test_rule_that_reaches_all_shops(self) -> None:
        """A wrong prefix for all shops costs one step a rule, not one for each pair."""
        shops = [LinkRules(f"shop{n}", ("shop",), ("sale:",)) for n in range(200)]
        claims, reasons = overlaps.claims_of(shops), list[object]()
        self.patch(overlaps, "_reason", lambda *pair: reasons.append(pair))
        self.assertEqual({*overlaps.overlaps(claims)}, {*claims})
        self.assertEqual(len(reasons), len(claims))
