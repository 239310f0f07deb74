"""A shop whose file, clock or head office is not as it should be."""

from __future__ import annotations

import re
from functools import partial

import trustme

from tests.hosts.clocks import TWISTD, WallClock
from tests.process.harness import HERE, free_names
from twisted_kvs.core.auth.link_tokens import DAY_S

from .clusters import RULES, ShopsCase, change_file, kvs, until


class ReasonTests(ShopsCase):
    """``kvs status`` and the log of the shop say why the link does not work."""

    def test_wrong_tls(self) -> None:
        """A wrong CA, and TLS at only one end each have their reason."""
        office = self.prepare_office()
        office.start()
        plain, link = self.start_shop(None), self.add_link()
        name, text = office.asked.name, link.read_text("utf-8")
        other_ca = trustme.CA().cert_pem.bytes().decode()
        cases: dict[str, dict[str, object]] = {
            "its certificate is not from the CA": {"ca": other_ca},
            "this port requires TLS": {"office": [f"http://{name}"]},
            "does not speak TLS": {"office": [f"https://{plain.asked.name}"]},
        }
        for reason, fields in cases.items():
            link.write_text(text, "utf-8")
            change_file(link, **fields)
            shop = self.start_shop(link)
            shop.wait_for_reason(reason)
            shop.kill()
        self.assertEqual(office.links(), {})

    def test_groups(self) -> None:
        """``kvs link add`` refuses groups if it knows of them; else the nodes do."""
        office, other = self.prepare_office(), self.directory / "with-groups"
        kvs(f"init --dir {other} --groups 2 {office.asked.name}")
        said = kvs(f"link add shop37 {RULES} --auth-file {other}/auth", status=2)
        self.assertIn("cannot have links", said)
        office.asked.settings["KVS_GROUPS"] = "2"
        shop = self.start_shop(self.add_link())
        shop.wait_for_reason("connection refused")
        office.asked.start()  # Its refusal replaces the earlier reason.
        shop.wait_for_reason(r"head office: a cluster with groups \(KVS_GROUPS\)")


class AddressTests(ShopsCase):
    """The file has the addresses of several nodes."""

    def test_dead_nodes(self) -> None:
        """Any node of head office will do, and a long cut does not fill the log."""
        office = self.prepare_office(dict.fromkeys(free_names(2), HERE))
        office.start()
        shop = self.start_shop(self.add_link())
        self.assert_works(shop)
        for dead, other in office.nodes, office.nodes[::-1]:
            dead.kill()
            office.asked = other
            until("the other node takes over", lambda: office.ask("SET", "up", "1"))
            self.assert_works(shop)
            dead.start()
            office.wait_ready()
        office.wait_for("live")
        before = len(shop.asked.log_text)
        office.kill()

        def has_tried(name: str) -> bool:
            # The last reason may be from before this cut.
            lines = shop.kvs("status").splitlines()
            return any(f"at https://{name}" in x for x in lines if "earlier," not in x)

        for node in office.nodes * 3:
            until("the shop tries each address", partial(has_tried, node.name))
        said = re.findall("is cut: .*", shop.asked.log_text[before:])
        self.assertEqual(sorted(said), sorted({*said}))
        self.assertGreaterEqual(len(said), 2)


class ClockTests(ShopsCase):
    """The shop's wall clock is wrong by a day."""

    def check(self, offset_s: int) -> None:
        office, clock = self.prepare_office(), WallClock(self.directory / "clock")
        office.start()
        shop = self.prepare_shop(self.add_link())
        shop.asked.command = TWISTD
        shop.asked.settings |= clock.settings
        clock.set(offset_s)
        shop.start()
        office.ask("SET", "price:offer", "1", "EX", 3 * DAY_S)
        shop.ask("SET", "sale:basket", "1", "EX", 3 * DAY_S)
        self.assert_works(shop)
        for end, key in (shop, "price:offer"), (office, "shop37:sale:basket"):
            self.assertApproximates(end.ask("TTL", key), 3 * DAY_S, 600)
        shop.wait_for("live")
        clock.set(0)
        self.assert_works(shop)
        shop.wait_for("live")

    def test_ahead(self) -> None:
        """All rules work, and a TTL keeps its length."""
        self.check(DAY_S)

    def test_behind(self) -> None:
        """All rules work, also after the clock has been set right."""
        self.check(-DAY_S)
