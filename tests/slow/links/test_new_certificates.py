"""The certificate of head office is replaced, perhaps too early for a shop."""

from __future__ import annotations

import ssl
from datetime import timedelta

import trustme

from tests.support.links.review_cases import ReviewCase, text_of
from tests.support.links.route_cases import OLD
from twisted_kvs.core.messages.link_changes import LinkRemoval
from twisted_kvs.peers.sockets.certificates import (
    client_context,
    shake_hands,
)
from twisted_kvs.pem import read_bundle


class ReviewTests(ReviewCase):
    """The shop runs this release."""

    def test_an_offline_shop_outlasts_all_steps(self) -> None:
        """Clients get the new certificate at once, and the log names the shop once."""
        self.chain.cut_line()
        self.chain.set(ca=text_of(self.old, self.new))
        self.write_files(self.new, self.new)
        self.chain.set(ca=text_of(self.new))
        for _ in range(2):
            self.assertIn("shop7 has not confirmed its CA", self.review())
        self.assertEqual(sum("could cut off shop7" in x for x in self.logged), 1)
        client = client_context(read_bundle(text_of(self.new).encode()))
        shake_hands(self.certificates.server(), client)
        self.reconnect()
        self.assert_shops_get_the_new_one()
        self.reconnect()
        self.assertEqual(self.after(120).setup, "latest")

    def test_a_renewal_by_the_same_ca_waits_for_no_shop(self) -> None:
        self.chain.cut_line()
        self.write_files(self.old, self.old)
        self.assert_shops_get_the_new_one()

    def test_a_shop_that_has_the_ca_may_miss_later_changes(self) -> None:
        self.assertEqual(self.announce(ca=text_of(self.old, self.new)).setup, "latest")
        self.chain.cut_line()
        self.chain.set(ca=text_of(self.new))
        self.write_files(self.new, self.new)
        self.assert_shops_get_the_new_one()
        self.reconnect()

    def test_the_shops_have_got_another_ca_than_the_nodes(self) -> None:
        self.assertEqual(
            self.announce(ca=text_of(self.old, trustme.CA())).setup, "latest"
        )
        self.write_files(self.new, self.old, self.new)
        self.assert_kept("does not trust its CA")

    def test_the_shops_have_got_only_a_wrong_ca(self) -> None:
        self.announce(ca=text_of(trustme.CA()))
        self.write_files(self.new, self.old, self.new)
        self.assert_kept("has not confirmed its CA")

    def test_an_issuing_ca_is_enough(self) -> None:
        issuing = self.new.create_child_ca()
        [answer] = self.chain.set(ca=text_of(self.old, issuing)).links
        self.assertEqual(answer.warnings, [])
        self.advance(20)
        self.write_files(issuing, issuing)
        self.assert_shops_get_the_new_one()
        self.reconnect()

    def test_a_shop_behind_a_proxy_with_its_own_ca_does_not_count(self) -> None:
        of_proxy = trustme.CA()
        context = self.wire.certificates[OLD] = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        of_proxy.issue_cert(OLD).configure_cert(context)
        self.announce(ca=text_of(of_proxy))
        self.assertEqual(self.after(120).setup, "latest")
        self.write_files(self.new, self.new)
        self.assert_shops_get_the_new_one()

    def test_a_removed_shop_does_not_count(self) -> None:
        self.write_files(self.new, self.new)
        self.assert_kept("has not confirmed its CA")
        self.wait(self.links.remove(LinkRemoval(["shop7"])))
        self.assert_shops_get_the_new_one()

    def test_no_shop_gets_an_expired_certificate(self) -> None:
        self.write_files(self.new, self.new)
        self.assert_kept("has not confirmed its CA")
        self.now += timedelta(days=30)
        self.assert_shops_get_the_new_one()
        self.assertIn("may cut off shop7", self.logged[-1])
