"""Which shops ``kvs init`` waits for before it makes certificates of a new CA."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import trustme
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.admin.ca_change import _lacking
from twisted_kvs.links.fleet.shops import OUTDATED

SETUPS = {
    "current": {"setup": "latest"},
    "offline": {"setup": "pending"},
    "outdated": {"setup": "refused", "setup_reason": OUTDATED},
}


class HeadOffice:
    """Its records give all shops the new CA."""

    def ask(self, method: str, path: str, fields: object = None) -> dict[str, Any]:
        shop = {"end": "office", "changes": []}
        return {"links": [{"name": n, **shop, **one} for n, one in SETUPS.items()]}


class LackingTests(SynchronousTestCase):
    """A shop has a CA only when it has said so."""

    def test_a_shop_that_is_too_old_for_the_link_has_not_got_the_ca(self) -> None:
        ca, office = Path(self.mktemp()), HeadOffice()
        ca.write_bytes(trustme.CA().cert_pem.bytes())
        lacking = _lacking(office, ca)  # type: ignore[arg-type]  # it only asks
        self.assertEqual(lacking, ["offline", "outdated"])
