"""An end of a link whose release is too old is told to update."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from tests.support.links.status_cases import StatusCase
from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN
from twisted_kvs.links.calls.ends import End
from twisted_kvs.links.calls.reports import Report, Reported
from twisted_kvs.links.shop.link import Link


class OutdatedEndTests(StatusCase):
    """Both ends say which one to update, and the link goes on afterwards."""

    def report_with(self, **fields: Any) -> Any:
        """Change these fields in the shop's reports to head office."""
        report_for = Link._report_for

        def changed(link: Link, end: End, *more: Any) -> Report:
            report = report_for(link, end, *more)
            return replace(report, **fields) if end is link.office else report

        return self.patch(Link, "_report_for", changed)

    def assert_order_waits_for(self, update: Callable[[], object]) -> None:
        self.shop("LPUSH", "orders", "a")
        self.advance(30)
        self.assertEqual(self.office.queue("orders"), [])
        update()
        self.chain.reach("live", limit_s=60)
        self.assertEqual(self.office.queue("orders"), [b"a"])

    def outdate_head_office(self) -> Any:
        version = vars(CommonProtocol)["version"].fget
        old = {node.protocol: PROTOCOL_MIN - 1 for node in self.office.nodes()}
        return self.patch(
            CommonProtocol, "version", property(lambda p: old.get(p) or version(p))
        )

    def test_a_shop_waits_for_the_update_of_head_office(self) -> None:
        self.start()
        outdated = self.outdate_head_office()
        [reason] = {one.reason for one in self.chain.reach("cut", limit_s=60).rules}
        self.assertRegex(reason, "^update all nodes of head office: a link needs 0")
        self.advance(20)
        self.assertEqual({one.reason for one in self.link(self.office).rules}, {reason})
        self.assert_order_waits_for(outdated.restore)

    def test_a_waiting_shop_keeps_its_renewed_token(self) -> None:
        """Head office may drop the old secret before it is updated."""
        self.start()
        self.outdate_head_office()
        self.chain.reach("cut", limit_s=60)
        kept = list[Reported]()

        async def keep(_: Link, answer: Reported) -> None:
            kept.append(answer)

        self.patch(Link, "_keep_token", keep)
        self.advance(20)
        self.assertIn(PROTOCOL_MIN - 1, {answer.protocol for answer in kept})

    def test_head_office_refuses_an_outdated_shop(self) -> None:
        self.start()
        outdated = self.report_with(ca_id=None)
        [reason] = {one.reason for one in self.chain.reach("cut", limit_s=60).rules}
        self.assertRegex(reason, "^update all nodes of the shop: one is too old")
        shown = self.link(self.office)
        self.assertEqual((shown.setup, shown.setup_reason), ("refused", reason))
        self.assertEqual({(x.state, x.reason) for x in shown.rules}, {("cut", reason)})
        self.assert_order_waits_for(outdated.restore)
