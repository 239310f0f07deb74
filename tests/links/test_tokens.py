"""What the token of a link allows, and how it is renewed, replaced and revoked."""

from __future__ import annotations

import contextlib
import json
import re
import ssl
from http.client import HTTPResponse, HTTPSConnection, IncompleteRead
from importlib import import_module
from itertools import count
from secrets import token_hex

from tests.hosts.clocks import TWISTD, WallClock
from tests.process.asking import Answer, ask
from twisted_kvs.core.auth.link_tokens import DAY_S
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.mirrors import Follow, ListNames
from twisted_kvs.links.calls.queues import Batch, Offer
from twisted_kvs.links.ends.mirrors import CHECKPOINT_S
from twisted_kvs.links.ends.store import record_key
from twisted_kvs.web.app import app
from twisted_kvs.web.link_api import PATH
from twisted_kvs.web.port.request import Right

from .clusters import RULES, Cluster, ShopsCase, kvs, until

RENEWED = record_key("token", "")
PRICES = Rule("pull", "price:")
SILENCE_S = CHECKPOINT_S - 5
"""A stream that stays open is silent for longer."""


class TokenCase(ShopsCase):
    """Uses the token in the file ``link``, and changes head office's auth file."""

    def token(self) -> str:
        return str(json.loads(self.link.read_bytes())["token"])

    def send(self, method: str, path: str, body: bytes | None = None) -> Answer:
        headers = {"Authorization": f"Bearer {self.token()}"}
        return ask(self.office.asked.at, method, path, body=body, headers=headers)

    def write_auth(self, *secrets: str) -> None:
        """Replace the secrets, and wait until head office has read them."""
        node = self.office.asked
        changes = node.log_text.count("the auth file has changed")
        self.auth.write_text("\n".join(secrets), "utf-8")
        kvs(f"init --dir {self.files} --update-copies")
        until(
            "the file is read",
            lambda: node.log_text.count("the auth file has changed") > changes,
        )

    def change_secret(self, shop: Cluster) -> None:
        """Add a secret, wait for the shop's renewal, and remove the old secret."""
        new, renewed = token_hex(32), shop.ask("GET", RENEWED)
        self.write_auth(new, self.auth.read_text("utf-8"))
        until("the token is renewed", lambda: shop.ask("GET", RENEWED) != renewed)
        self.write_auth(new)
        rights = "--name operator --rights read,write,admin"
        token = kvs(f"token --auth-file {self.auth} {rights}").strip()
        self.office = self.cluster_of(
            self.office.nodes, **self.office.environ | {"KVS_TOKEN": token}
        )


class RightsTests(TokenCase):
    """A stolen file gives away only the keys of its rules."""

    def test_nothing_but_the_link(self) -> None:
        """No other path or port takes the token, and it cannot read a shared list."""
        office, shop = self.start_both()
        self.assert_works(shop)
        refused = 0
        import_module("twisted_kvs.web.root")  # It adds all routes.
        for rule in app.url_map.iter_rules():
            right = vars(app.endpoints[rule.endpoint])["route"].right
            if right in (Right.NONE, Right.LINK, Right.PEER):
                continue
            for method in sorted((rule.methods or set()) - {"HEAD", "OPTIONS"}):
                answer = self.send(method, re.sub("<.*?>", "price:probe", rule.rule))
                self.assertEqual(answer.status, 401, f"{method} {rule}")
                self.assertIn("only for its link", answer.fields["msg"])
                refused += 1
        self.assertGreater(refused, 20)
        import redis  # The README's test command does without it.

        with office.connect(office.asked, self.token()) as client:
            self.assertRaises(redis.AuthenticationError, client.get, "price:probe")
        for call in (
            Offer(Rule("send", "orders"), [Batch()], "id", 10, None),
            Offer(Rule("receive", "orders"), [Batch()], "id", 10, None),
            Follow(Rule("send", "orders"), ""),
            ListNames(Rule("send", "orders"), ""),
            Follow(Rule("pull", "orders"), ""),
            Follow(Rule("pull", "price:", 1), ""),
        ):
            self.assertEqual(
                self.send("POST", PATH, gzip_messages.encode(call)).status, 403
            )
        self.assertEqual(len(office.queue("orders")), 1)


class RenewalTests(TokenCase):
    """A connected shop never needs a new file."""

    def test_expiry(self) -> None:
        """After a restart the shop uses its renewal, until that expires in a cut."""
        office, clock = self.prepare_office(), WallClock(self.directory / "clock")
        office.asked.command = TWISTD
        office.asked.settings |= clock.settings
        office.start()
        self.link = self.add_link(options=f"{RULES} --days 4")
        shop = self.start_shop(self.link)
        office.wait_for("live")
        renewed = shop.ask("GET", RENEWED)
        clock.set(3 * DAY_S)
        until("the token is renewed", lambda: shop.ask("GET", RENEWED) != renewed)
        shop.kill()
        clock.set(5 * DAY_S)
        self.assertIn("has expired", self.send("POST", PATH, b"").fields["msg"])
        shop.start()
        self.assert_works(shop)
        # A request that is under way when the clock jumps still gets a renewal.
        later_days = count(20, 20)
        renewed = None

        def is_refused() -> bool:
            nonlocal renewed
            if (newest := shop.ask("GET", RENEWED)) != renewed:
                renewed = newest
                clock.set(next(later_days) * DAY_S)
            return "has expired" in shop.kvs("status")

        until("the renewal has expired", is_refused)
        shop.wait_for_reason("the token of shop37 has expired")

    def test_another_secret(self) -> None:
        """The link outlives the secret that has signed its file."""
        _, shop = self.start_both()
        self.change_secret(shop)
        self.assertEqual(self.send("POST", PATH, b"").status, 401)
        self.assert_works(shop)
        shop.restart()
        self.assert_works(shop)


class RevocationTests(TokenCase):
    """Head office ends a link that is connected."""

    def assert_ended(self, shop: Cluster, reason: str) -> None:
        """The shop gets no price and no token, and its sales stay at head office."""
        shop.wait_for_reason(reason)
        renewed, sales = shop.ask("GET", RENEWED), shop.strings("sale:")
        self.office.ask("SET", "price:secret", "1")
        shop.ask("LPUSH", "orders", "refused")
        known = len(shop.asked.log_text)
        shop.restart()
        until("it is refused again", lambda: reason in shop.asked.log_text[known:])
        self.assertIsNone(shop.ask("GET", "price:secret"))
        self.assertEqual(shop.ask("GET", RENEWED), renewed)
        self.assertNotIn("refused", self.office.queue("orders"))
        self.assertEqual(self.office.strings("shop37:sale:"), sales)

    def test_by_name(self) -> None:
        """``kvs revoke NAME`` ends the streams, and removes the shop."""
        office, shop = self.start_both()
        self.assert_works(shop)
        # Unlike a shop, this reader does not hang up when a report is refused.
        stream = open_stream(office, self.token())
        self.addCleanup(stream.close)
        kvs(f"revoke shop37 --auth-file {self.auth}")
        with contextlib.suppress(IncompleteRead):
            stream.read()
        self.assert_ended(shop, "the token of shop37 is revoked")
        until("the shop leaves the status", lambda: not office.links())
        until("its keys are free", lambda: office.ask("DEL", "shop37:sale:probe"))

    def test_by_token(self) -> None:
        """The file's token also revokes its renewals; the name can get a new file."""
        _, shop = self.start_both()
        self.assert_works(shop)
        self.change_secret(shop)
        kvs(f"revoke {self.token()} --auth-file {self.auth}")
        self.assert_ended(shop, "the token of shop37 is revoked")
        until("the shop leaves the status", lambda: not self.office.links())
        # Its retries never fall back to the file's token, whose error would mislead.
        self.assertNotIn("is invalid", shop.asked.log_text + shop.kvs("status"))
        shop.asked.settings["KVS_LINK"] = str(self.add_link())
        shop.restart()
        self.office.wait_for("live")
        self.assert_works(shop)

    def test_a_newer_file(self) -> None:
        """A newer file ends the older one, even if it is then revoked itself."""
        office, old = self.start_both("--pull price:")
        stream = open_stream(office, self.token())
        self.addCleanup(stream.close)
        newer = self.add_link()
        shop = self.start_shop(newer)
        old.wait_for_reason("a newer file of shop37 has replaced this one")
        self.assert_works(shop)
        self.assertIsNone(old.ask("GET", "price:probe"))
        office.wait_for("live")
        with contextlib.suppress(IncompleteRead):
            stream.read()
        token = json.loads(newer.read_bytes())["token"]
        kvs(f"revoke {token} --auth-file {self.auth}")
        until("the shop leaves the status", lambda: not office.links())
        answer = self.send("POST", PATH, gzip_messages.encode(Follow(PRICES, "")))
        self.assertIn("is revoked", answer.fields["msg"])

    def test_a_file_that_has_not_connected(self) -> None:
        """The shop's older file ends with it, and the next file works."""
        office, shop = self.start_both()
        self.assert_works(shop)
        token = json.loads(self.add_link().read_bytes())["token"]
        kvs(f"revoke {token} --auth-file {self.auth}")
        self.assert_ended(shop, "the token of shop37 is revoked")
        until("the shop leaves the status", lambda: not office.links())
        shop.asked.settings["KVS_LINK"] = str(self.add_link())
        shop.restart()
        office.wait_for("live")
        self.assert_works(shop)


def open_stream(office: Cluster, token: str) -> HTTPResponse:
    """Follow the prices as a shop does; reading fails if the stream stays silent."""
    trusted = ssl.create_default_context(cafile=office.environ["KVS_CA"])
    connection = HTTPSConnection(office.asked.name, timeout=SILENCE_S, context=trusted)
    headers = {"Authorization": f"Bearer {token}", "Connection": "close"}
    connection.request("POST", PATH, gzip_messages.encode(Follow(PRICES, "")), headers)
    response = connection.getresponse()
    assert response.status == 200, response.read()
    return response
