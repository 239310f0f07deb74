"""A cluster without an auth file gets the settings of the Kubernetes manifests."""

from __future__ import annotations

import secrets

from .asking import get, put
from .harness import ProcessCase, free_names, start_all, wait_serving, wait_until


class UpgradeTests(ProcessCase):
    """Three nodes that were started without an auth file."""

    def test_upgrade(self) -> None:
        """
        An upgraded cluster asks for no tokens until it has an auth file.  From then on,
        its nodes refuse to start without the file.
        """
        names = free_names(3)
        self.cluster(names, 3)
        self.assertEqual(put(names[0], "key", "value").status, 201)
        mounted = self.directory / "run"
        mounted.mkdir()
        auth_file = mounted / "auth"

        def statuses() -> set[int]:
            return {get(name, "key").status for name in names}

        for node in self.nodes:
            node.stop()
            node.settings |= {
                "KVS_AUTH_FILE": str(auth_file),
                "KVS_OPEN_UNTIL_AUTH": "true",
            }
            start_all([node])
            wait_serving(node.name)
            self.assertEqual(node.log_text.count("kubectl patch secret kvs"), 1)
        self.assertEqual(statuses(), {200})
        for node in self.nodes:
            node.kill()
        start_all(self.nodes)
        self.assertEqual(statuses(), {200})

        auth_file.write_text(secrets.token_hex())
        wait_until("all ask for tokens", lambda: statuses() == {401})
        auth_file.unlink()
        first, *others = self.nodes
        first.kill()
        first.start()
        self.assertEqual(first.ended(), 1)
        for node in others:
            node.kill()
        for node in self.nodes:
            node.start()
        self.assertEqual([node.ended() for node in self.nodes], [1] * 3)
        self.assertIn("KVS_AUTH_FILE (--auth-file): got", first.tail())
