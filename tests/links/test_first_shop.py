"""A first shop, and the commands of the guide "A chain of shops"."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from tests.process.harness import FAULTS, clean_environment, free_names
from tests.support.pages import Commands, paste, read_commands
from tests.support.sources import PROJECT

from .clusters import ShopsCase

PREPARE = """
ln -s ../kvs-cluster
umask 022
await() { for _ in $(seq 300); do "$@" && return; sleep 0.3; done; return 1; }
redis() {
  python -c 'import redis, sys
print(redis.from_url(sys.argv[1]).execute_command(*sys.argv[2:]))' "$@"
}
office() { (. kvs-cluster/client.env; kvs "$@"); }
has() { "${@:2}" 2>&1 | grep -- "$1" > /dev/null; }
"""
WORKS = """
await has 'shop37 *live' office link ls
office run SET price:$n cents$n
await has cents$n redis redis://$at GET price:$n
redis redis://$at LPUSH orders order$n
await has order$n office run LRANGE orders 0 -1
"""
FOLLOWS = """
office run SET shop37:deal:1 cheap
redis redis://$at SET stock:1 seven
await has cheap redis redis://$at GET deal:1
await has seven office run GET shop37:stock:1
await has 'no link matches' office link ls --outdated
await has 'shop37 *live *- *0 ' office link ls
"""


class FirstShopTests(ShopsCase):
    """``kvs link add`` at head office, and ``KVS_LINK=FILE kvs serve`` in the shop."""

    def test_two_commands(self) -> None:
        """All four rules work over TLS, and only its owner writes a mirrored key."""
        office, shop = self.start_both()
        self.assertIn(f"https://{office.asked.name}", self.link.read_text("utf-8"))
        self.assert_works(shop)
        import redis  # The README's test command does without it.

        for end, key, cause in (
            (shop, "price:probe", "is pulled from head office"),
            (office, "shop37:sale:probe", "is pushed by the shop shop37"),
        ):
            error = self.assertRaises(redis.ResponseError, end.ask, "SET", key, "1")
            self.assertIn(cause, str(error))
        for end in shop, office:
            end.wait_for("live")


class GuideTests(ShopsCase):
    """The guide's commands, typed into one shell beside a running head office."""

    def setUp(self) -> None:
        super().setUp()
        self.prepare_office().start()
        self.first, self.second, self.redis, self.other_redis = free_names(4)
        blocks = read_commands(PROJECT / "docs/guide/shops.md")
        self.blocks = [one for one in blocks if "test_first_shop" in one.setting]

    def type(self, *steps: Commands | str) -> Path:
        """Type blocks of the guide and lines of the test; return the directory."""
        changes = {
            # Otherwise each change would take 30 s.
            r"> shop37.link$": r"""\g<0>; sed -i '1a "report_s": 1,' shop37.link""",
            r"localhost:6379": self.redis,
            r"^kvs token .*": r"token=$(\g<0>)",
            r"^IPPORT=192.168.1.12.*": rf"\g<0> --redis-listen {self.other_redis}",
            r"192.168.1.11:8080": self.first,
            r"192.168.1.12:8080": self.second,
            r"10.0.0.2\d:8080": self.office.asked.name,
            # Readers start each node in a terminal of its own.
            r"^.*kvs serve.*": r"\g<0> &>> shop.log &",
        }
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        # No command may fall back to the default address.
        environ = {"PATH": path, "IPPORT": self.first, "KVS_NODE": self.first}
        blocks = [
            Commands("the test", "", one, "") if isinstance(one, str) else one
            for one in (PREPARE, *steps)
        ]
        shell = self.directory / "shell"
        paste(blocks, changes, directory=shell, environ=clean_environment(environ))
        return shell

    def test_life_of_a_shop(self) -> None:
        """The shop has a secret and private files, follows changes, and is removed."""
        add, settings, serve, _, _, _, *changes, ls, remove = self.blocks
        shell = self.type(
            *(add, settings, serve, f"n=1 at={self.redis}{WORKS}"),
            *changes,
            *(FOLLOWS, ls, remove),
            "await has 'is revoked' cat shop.log\n",
            'test -z "$(office ls shop37:stock:)"\n',
        )
        for name in "shop37.link", "shop.env", "kvs-data":
            self.assertEqual((shell / name).stat().st_mode & 0o077, 0, name)
        log = (shell / "shop.log").read_text()
        self.assertNotIn("default secret", log)
        self.assertNotRegex(log, FAULTS)

    def test_two_nodes(self) -> None:
        """The link works through either node, also after the first one has died."""
        add, settings, _, view, serve, *_ = self.blocks
        self.type(
            *(add, settings, view, serve, f"n=1 at=:$token@{self.redis}{WORKS}"),
            f"n=2 at=:$token@{self.other_redis}{WORKS}",
            "kill -KILL %1\n",
            f"n=3 at=:$token@{self.other_redis}{WORKS}",
        )

    def test_many_shops(self) -> None:
        """One of the 500 files starts a shop."""
        _, settings, serve, _, _, many, *_ = self.blocks
        shell = self.type(
            *(many, "cp links/shop37.link .\n", settings, serve),
            f"n=1 at={self.redis}{WORKS}",
        )
        self.assertEqual(len([*(shell / "links").iterdir()]), 500)
