"""No command hands out a CA that a shop cannot use, and a shop names such a CA."""

from __future__ import annotations

from datetime import UTC, datetime

import trustme
from twisted.trial.unittest import SynchronousTestCase

from tests.support.links.review_cases import ReviewCase
from twisted_kvs.cli.admin.certificate_authority import load_key, make_ca, make_key
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.links.authorities import doubts, why_unusable
from twisted_kvs.links.office import fleet_commands

KEY, NOW = load_key(make_key()), datetime.now(UTC)
EXPIRED = make_ca(KEY, datetime(2001, 1, 2, tzinfo=UTC)).decode()
RENEWED = make_ca(KEY, NOW).decode()
OTHER = make_ca(load_key(make_key()), NOW).decode()
"""All three have one name, as the CAs of ``kvs init`` do."""


class VerdictTests(SynchronousTestCase):
    """The certificates of a file can all be read."""

    def test_an_expired_ca_is_named(self) -> None:
        self.assertEqual(
            why_unusable(OTHER + EXPIRED, NOW.timestamp()),
            "the certificate 'CN=kvs CA', which has expired on 2010-12-31",
        )

    def test_an_expired_copy_of_a_renewed_ca_does_no_harm(self) -> None:
        self.assertEqual(why_unusable(EXPIRED + RENEWED, NOW.timestamp()), "")

    def test_a_certificate_that_is_no_ca_gets_a_warning(self) -> None:
        issuing = trustme.CA().create_child_ca()
        leaf = issuing.issue_cert("office", common_name="node").cert_chain_pems[0]
        [doubt] = doubts(OTHER + (issuing.cert_pem.bytes() + leaf.bytes()).decode())
        self.assertRegex(doubt, "CN=node.* is no CA")


class ShopTests(ReviewCase):
    """The shop gets its old CA, and a second one that is of no use."""

    def each_ca(self) -> list[tuple[str, str]]:
        old = self.old.cert_pem.bytes().decode()
        return [(old + OTHER[:-2], "cut off"), (old + EXPIRED, "has expired")]

    def test_head_office_refuses_it(self) -> None:
        for ca, words in self.each_ca():
            error = self.assertRaises(BadRequest, self.chain.set, ca=ca)
            self.assertIn(words, str(error))

    def test_the_shop_names_it_and_goes_on(self) -> None:
        """Head office of 0.9.0 hands out such a CA."""
        self.patch(fleet_commands, "check_ca", lambda *_: None)
        for ca, words in self.each_ca():
            self.announce(ca=ca)
            self.restart_shop()
            self.reconnect()
            status = self.after(0)
            self.assertEqual(status.setup, "refused")
            self.assertIn(words, status.setup_reason)
        self.assertEqual(self.announce(ca=ca.replace(EXPIRED, OTHER)).setup, "latest")
