"""What an import sends to a head office or a shop of 0.8.0."""

from __future__ import annotations

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.web.bulk.bulk_case import put, text
from twisted_kvs.cli.transfer.loads.earlier_links import LinkGuard
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.core.queries.linked_keys import LinkedKeys, rules_of_records

RECORD, SKIPPED = put("~link:queue:shop7:send orders"), {"type": "checkpoint"}


def end(checkpoint: str) -> dict[str, object]:
    """Return the last line of a backup."""
    return {"type": "checkpoint", "checkpoint": checkpoint, "live": True}


class LinkGuardTests(SynchronousTestCase):
    """The lines arrive in chunks of seven bytes."""

    def convert(self, kept: LinkedKeys | None, *lines: object) -> list[object]:
        self.said: list[str] = []
        body, guard = text(*lines), LinkGuard(kept, "last", self.said.append)
        pieces = (body[at : at + 7] for at in range(0, len(body), 7))
        return msgspec.json.Decoder().decode_lines(b"".join(guard.pieces(pieces)))

    def test_records_come_after_all_lists(self) -> None:
        """An old choice stays away, and the operator is warned."""
        choice, orders = put("~link:resume:shop7"), put("orders")
        self.assertEqual(
            self.convert(None, RECORD, choice, end("first"), orders, end("last")),
            [SKIPPED, end("first"), orders, RECORD, end("last")],
        )
        [warning] = self.said
        self.assertIn("cannot pause links", warning)

    def test_a_backup_without_its_end_ends_no_hold(self) -> None:
        """The records are not sent if a list may be incomplete."""
        self.assertEqual(self.convert(None, RECORD, put("a")), [put("a")])

    def test_setups(self) -> None:
        """Head office is back at the rules of each file, and says what shops need."""
        file = {"name": "shop7", "pull": ["price:"]}
        plain = put("~link:shop:shop7") | {"value": file | {"issued": 1.5}}
        setup = {"pull": ["offer:"], "changes": ["a"], "file": file, "quota": 9}
        changed = plain | {"value": file | {"issued": 1.5} | setup}
        removed = put("~link:shop:b") | {"value": {"name": "b", "state": "removed"}}
        learned = put("~link:shop:") | {"value": {"name": "", "wanted": []}}
        self.assertEqual((self.convert(None, plain), self.said), ([plain], []))
        self.assertEqual(
            self.convert(None, changed, removed, learned), [plain, SKIPPED, SKIPPED]
        )
        [warning] = self.said
        self.assertIn("needs a new file", warning)

    def test_keep_at_head_office(self) -> None:
        """Only the keys that links write are left out."""
        rules = LinkRules("shop7", ("price:",), ("sale:",), (), ("3/jobs",))
        (kept := LinkedKeys(None)).set_shops([msgspec.json.encode(rules)])
        linked = RECORD, put("shop7:sale:1"), put("shop7:jobs") | {"db": 3}
        others = [put("price:tea"), put("shop7:jobs")]
        self.assertEqual(self.convert(kept, *linked, *others), [SKIPPED] * 3 + others)
        self.assertEqual(len(self.said), 1)

    def test_keep_in_a_shop(self) -> None:
        """The records of a shop name its rules."""
        records = "~link:mirror::pull price:", "~link:queue::send orders"
        kept = LinkedKeys(rules_of_records(records))
        self.assertEqual(
            self.convert(kept, put("price:tea"), put("orders"), put("sale:1")),
            [SKIPPED, SKIPPED, put("sale:1")],
        )
