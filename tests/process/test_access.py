"""A real cluster whose clients need tokens."""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
import time
from collections.abc import Mapping
from typing import Any

from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.client import Client, Forbidden, Unauthorized
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.status import parse_status

from .asking import Answer, ask, scrape
from .balancing import is_ready
from .harness import START_S, ProcessCase, clean_environment, free_names, wait_until

JSON = {"Content-Type": "application/json"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class AccessTests(ProcessCase):
    """Tokens at three nodes, the last of which forwards all requests."""

    def setUp(self) -> None:
        """Start them with an auth file of two lines."""
        super().setUp()
        self.lines = [secrets.token_hex(), secrets.token_hex()]
        self.auth_file = self.directory / "auth"
        self.auth_file.write_text("\n".join(self.lines))
        self.names = free_names(3)
        for name in self.names:
            node = self.node(
                name,
                K="2",
                VIEW=",".join(self.names),
                KVS_SECRET="s",
                KVS_AUTH_FILE=str(self.auth_file),
                KVS_LOG_REQUESTS="yes",
            )
            node.start()
        wait_until("all are ready", lambda: all(map(is_ready, self.names)), START_S)

    def issue(self, *arguments: str) -> str:
        """Issue a token as an operator does."""
        command = (sys.executable, "-m", "twisted_kvs", "token", "--name", "shop")
        return subprocess.run(
            [*command, "--auth-file", str(self.auth_file), *arguments],
            env=clean_environment({}),
            capture_output=True,
            check=True,
            text=True,
        ).stdout.strip()

    def ask(
        self,
        name: str,
        method: str,
        path: str,
        token: str,
        *,
        body: str = "",
        kind: Mapping[str, str] = FORM,
    ) -> Answer:
        """Send a request with a token."""
        headers = {"Authorization": f"Bearer {token}", **kind}
        return ask(name, method, path, body=body.encode(), headers=headers)

    def statuses(self, token: str, key: str = "cart/7") -> list[int]:
        """Read a key at each node."""
        path = f"/kv-store/{key}"
        return [self.ask(name, "GET", path, token).status for name in self.names]

    def test_client_library(self) -> None:
        """A client sends its token; what that does not allow is an error of its own."""
        token = self.issue("--rights", "read,write", "--prefix", "cart/")
        with Client(self.names, token=token) as kvs:
            kvs.put("cart/7", 1)
            self.assertEqual(list(kvs.keys("cart/")), ["cart/7"])
            with self.assertRaises(Forbidden):
                kvs.put("stock/7", 1)
        with Client(self.names) as stranger, self.assertRaises(Unauthorized):
            stranger.get("cart/7")

    def test_cluster(self) -> None:
        """Each node lets a client do what its token allows, also a forwarding one."""
        token = self.issue("--rights", "read,write", "--prefix", "cart/")
        proxy = self.names[-1]
        stored = self.ask(proxy, "PUT", "/kv-store/cart/7", token, body="val=milk")
        self.assertEqual(stored.status, 201)
        read = f"causal_payload={stored.payload}"
        for name in self.names:
            found = self.ask(name, "GET", "/kv-store/cart/7", token, body=read)
            self.assertEqual(found.fields["value"], "milk")
        for key in ("other", "carts/7"):
            self.assertEqual(self.statuses(token, key), [403] * 3)
        batch = json.dumps({"writes": [{"key": "cart/8", "value": 1}, {"key": "x"}]})
        batch = batch.replace('"x"', '"x", "deleted": true')
        refused = self.ask(proxy, "POST", "/v1/batch", token, body=batch, kind=JSON)
        self.assertEqual((refused.status, refused.fields["at"]), (403, 1))
        self.assertEqual(self.statuses(token, "cart/8"), [404] * 3)
        self.assertEqual(ask(proxy, "GET", "/kv-store/cart/7").status, 401)
        log = self.named(proxy).log_text
        self.assertIn("(shop) PUT /kv-store/cart/7: 201 in", log)
        self.assertNotIn(token[-20:], log)

    def test_time(self) -> None:
        """A token is refused as soon as it has expired."""
        expires_s = time.time() + 5
        shop = AccessToken("shop", frozenset({"read"}), "", expires_s)
        token = encode_token(shop, self.lines[0].encode())
        self.assertEqual(self.statuses(token), [404] * 3)
        wait_until("it expires", lambda: self.statuses(token) == [401] * 3)
        self.assertGreaterEqual(time.time(), expires_s)

    def test_removed_line(self) -> None:
        """Without its line a token is refused within seconds; no node restarts."""
        kept = self.issue("--rights", "read")
        revoked = self.issue("--rights", "read", "--line", "2")
        self.assertEqual(self.statuses(revoked), [404] * 3)
        new = self.auth_file.with_name("new")
        new.write_text(self.lines[0])
        new.replace(self.auth_file)
        wait_until("it is refused", lambda: self.statuses(revoked) == [401] * 3, 5)
        self.assertEqual(self.statuses(kept), [404] * 3)

    def test_node_with_another_file(self) -> None:
        """The status and the metrics name a node that was forgotten."""
        admin, own = self.issue("--rights", "admin"), self.auth_file.with_name("own")
        own.write_text("\n".join([*self.lines, secrets.token_hex()]))
        joining: dict[str, Any] = {"KVS_SECRET": "s", "KVS_JOIN": self.names[0]}
        forgotten, is_open = free_names(2)
        self.node(forgotten, KVS_AUTH_FILE=str(own), **joining).start()
        self.node(is_open, **joining).start()

        def status() -> dict[str, Any]:
            return dict(self.ask(self.names[0], "GET", "/kvs/status", admin).fields)

        def compared() -> dict[str, str]:
            return {name: one["auth_file"] for name, one in status()["peers"].items()}

        wanted = dict.fromkeys(self.names[1:], "same")
        wanted |= {forgotten: "different", is_open: "missing"}
        wait_until("both are named", lambda: compared() == wanted, START_S)
        table = status_table(parse_status(status()))
        self.assertIn(f"{forgotten} HAS OTHER SECRETS IN ITS AUTH FILE", table)
        self.assertIn(f"{is_open} HAS NO AUTH FILE", table)
        self.assertIn("\nkvs_auth_file_mismatches 2.0\n", scrape(self.names[0]))
        own.write_text("\n".join(["# ours", *reversed(self.lines)]))
        wait_until("it is noticed", lambda: compared()[forgotten] == "same")

    def test_file_becomes_bad(self) -> None:
        """A file that cannot be used changes nothing; the log of each node says so."""
        token = self.issue("--rights", "read")
        self.auth_file.write_text("short")
        wait_until(
            "all logs say so",
            lambda: all("the auth file" in node.log_text for node in self.nodes),
        )
        self.assertEqual(self.statuses(token), [404] * 3)


class PublicSecretTests(ProcessCase):
    """A node that is a member only by its data directory."""

    def test_it_does_not_start_with_an_auth_file(self) -> None:
        names = free_names(2)
        node = self.node(names[0], VIEW=",".join(names))
        node.start()
        node.ready()
        node.stop()
        (self.directory / "auth").write_text(secrets.token_hex())
        node.settings = {"IPPORT": node.name, "KVS_AUTH_FILE": "auth"}
        node.start()
        self.assertEqual(node.ended(), 1)
        self.assertIn("give all nodes a KVS_SECRET_FILE", node.log_text)
