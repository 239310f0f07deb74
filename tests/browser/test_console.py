"""The page's console, and the reports about Redis clients."""

from __future__ import annotations

from tests.process.asking import leave_unread
from tests.process.harness import wait_until
from tests.support.groups.machines import key_in
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token

from .case import MARKUP, SEEN_S, OneNodeCase

LAST = "#replies > :last-child pre + pre"
SECRET = "s" * 40


class ConsoleTests(OneNodeCase):
    """A node with a Redis port."""

    def type_in(self, line: str) -> str:
        """Run a command in the console; return its reply."""
        self.browser.find("#command").send_keys(f"{line}\n")
        self.shows("#replies > :last-child", line)
        wait_until("it is answered", lambda: self.browser.text(LAST) != "...", SEEN_S)
        return self.browser.text(LAST)

    def test_replies(self) -> None:
        """Words and replies have the forms of redis-cli, and markup stays text."""
        self.open(has_redis=True)
        for line, reply in (
            ("ping", "PONG"),
            (f"RPUSH l '{MARKUP}' " + r'"\xff\n\"\\x41" ä ""', "(integer) 4"),
            (
                "LRANGE l 0 -1",
                f'1) "{MARKUP}"\n' + r'2) "\xff\x0a\"\\x41"' + '\n3) "ä"\n4) ""',
            ),
            ("SCAN 0", '1) "0"\n2) 1) "l"'),
            ("KEYS none", "(empty array)"),
            ("GET other", "(nil)"),
            ('GET "open', "A quote is not closed, or no space follows it."),
        ):
            self.assertEqual(self.type_in(line), reply)
        self.assertIn(f"unknown command '{MARKUP}'", self.type_in(f"'{MARKUP}'"))
        self.assertIn("\nrole:master\n", self.type_in("INFO replication"))
        self.assertIn("COMMAND LIST", self.type_in("help"))
        self.type_in("SETRANGE big 300000 x")
        self.assertTrue(self.type_in("GET big").endswith("(too long to show here)"))
        self.type_in("SELECT 3")
        self.shows("#keys", "There are no keys yet")
        self.type_in("SET three 3")
        self.shows("#keys", "three")
        self.browser.find("#command").send_keys("\ue013\ue013")  # Arrow up.
        self.assertEqual(self.browser.run("return $('command').value"), "SELECT 3")
        self.browser.fill("#command", "FLUSHDB\n")
        self.browser.accept()
        self.shows("#keys", "There are no keys yet")
        self.assertEqual(self.browser.run("return document.images.length"), 0)
        self.check_page()
        self.assertIn("use redis-cli", self.type_in("MULTI"))

    def test_reports(self) -> None:
        """The tabs show slow commands, clients and refusals, all as text."""
        self.open(has_redis=True)
        client = leave_unread(self.redis_port, "CLIENT", "SETNAME", "<b>shop")
        self.addCleanup(client.close)
        for _ in range(2):
            self.type_in("SWAPDB")
        self.type_in("CONFIG SET slowlog-log-slower-than 0")
        self.type_in(f"SET k '{MARKUP}'")
        for tab, texts in (
            ("slow", [f'SET k "{MARKUP}"', "web-ui"]),
            ("clients", ["1 Redis client", "<b>shop"]),
            ("refused", ["SWAPDB2", "is not supported"]),
        ):
            self.browser.click_first(f"#tabs [value={tab}]")
            self.shows("#report", *texts)
            self.check_page()
        self.shows("#refused-tab", "Refused 2")

    def test_no_redis_port(self) -> None:
        """Without a Redis port, no command runs, and the page names the setting."""
        self.open()
        self.assertIn("KVS_REDIS_LISTEN", self.type_in("PING"))

    def test_tokens_and_groups(self) -> None:
        """A command runs in the group of its key, with the rights of the token."""
        (self.directory / "auth").write_text(SECRET)
        self.open(
            has_redis=True, KVS_GROUPS="2", KVS_AUTH_FILE=str(self.directory / "auth")
        )
        self.assertIn("token", self.type_in("PING"))
        self.log_in("read", "write", "admin")
        keys = [key_in(group, 2) for group in (0, 1)]
        for key in keys:
            self.assertEqual(self.type_in(f"RPUSH {key} a"), "(integer) 1")
        for group, key in enumerate(keys):
            self.browser.click_first(f"#group [value='{group}']")
            self.assertEqual(self.type_in("KEYS *"), f'1) "{key}"')
            self.type_in("CONFIG SET slowlog-log-slower-than 0")
            self.type_in(f"LLEN {key}")
            self.type_in("LOLWUT")
        self.browser.click_first("#order [value=size]")
        self.shows("#recent", "Searched 2 keys")
        self.browser.click("Slow log")
        self.shows("#report", *[f"LLEN {key}" for key in keys])
        self.browser.click_first("#refused-tab")
        self.shows("#report", "LOLWUT2")
        self.log_in("read", prefix="cart/")
        self.assertEqual(self.type_in("GET cart/7"), "(nil)")
        for line in f"LLEN {keys[1]}", "SET cart/7 1", "KEYS *", "CLIENT KILL ID 1":
            self.assertIn("NOPERM", self.type_in(line))
        self.browser.click("Slow log")
        self.shows("#report", "or the token lacks")

    def log_in(self, *rights: str, prefix: str = "") -> None:
        """Load the page anew, with a token."""
        token = AccessToken("ann", frozenset(rights), prefix, 2**33)
        script = "sessionStorage.setItem('token', arguments[0])"
        self.browser.run(script, encode_token(token, SECRET.encode()))
        self.browser.open(f"http://{self.nodes[0].name}/ui")
        wait_until("it has groups", self.browser.find("#group").is_displayed, SEEN_S)
