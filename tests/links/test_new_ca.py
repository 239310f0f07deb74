"""An operator follows "Replace the CA", and does not wait for a shop that is off."""

from __future__ import annotations

import shutil

from tests.process.released import unpack_wheel

from .clusters import ShopsCase, kvs, until


class NewCaTests(ShopsCase):
    """Head office has one node, which never restarts."""

    def test_an_offline_shop(self) -> None:
        """``kvs init`` names the shop; with ``--force``, the node waits for it."""
        self.replace_ca({})

    def test_an_offline_shop_of_the_last_release(self) -> None:
        self.replace_ca({"PYTHONPATH": str(unpack_wheel(self.directory))})

    def replace_ca(self, of_shop: dict[str, str]) -> None:
        office = self.prepare_office()
        shop = self.prepare_shop(self.add_link())
        shop.asked.settings |= of_shop
        office.start()
        shop.start()
        office.wait_for("live")
        shop.kill()
        ca, new = self.files / "ca.crt", self.directory / "new-ca"
        init, name = f"init --dir {self.files}", office.asked.name

        kvs(f"init --dir {new} 127.0.0.1")
        ca.write_bytes(ca.read_bytes() + (new / "ca.crt").read_bytes())
        kvs(f"{init} --update-copies")
        [certificate] = self.files.glob("*/node.crt")
        certificate.unlink()
        kvs(f"{init} {name}")  # The old CA may still renew a certificate.

        shutil.copy(new / "ca.key", self.files)
        certificate.unlink()
        self.assertIn("could cut off shop37", kvs(f"{init} {name}", status=2))
        self.assertFalse(certificate.exists())
        kvs(f"{init} {name} --force")

        shutil.copy(new / "ca.crt", ca)
        kvs(f"{init} --update-copies")
        office.kvs(f"link set --all --office-ca {ca}")
        self.assertIn("shop37 has not confirmed its CA", office.kvs("link ls"))
        self.assertIn("could cut off shop37", office.asked.log_text)

        shop.start()
        until(
            "the shop has moved", lambda: office.links()["shop37"]["setup"] == "latest"
        )
        self.assertIn("shops now get the new certificate", office.asked.log_text)
        self.assertNotIn("its CA", office.kvs("link ls"))
        shop.restart()
        self.assert_works(shop)
