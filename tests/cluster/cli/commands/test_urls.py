"""The URL of a Redis as an argument of ``kvs``."""

from __future__ import annotations

from tests.support.cli.machines import CommandsCase
from twisted_kvs.transfer.redis_connection import parse_url


class UrlTests(CommandsCase):
    """No test connects to its URL."""

    def test_valkey(self) -> None:
        """The schemes of Valkey mean what those of Redis do."""
        for end, tls in ("://ann:pw@host/3", False), ("s://host:1", True):
            url = parse_url(f"valkey{end}")
            self.assertEqual((url, url.tls), (parse_url(f"redis{end}"), tls))

    def test_password_is_not_printed(self) -> None:
        """That holds for a mistyped URL, and for one in the wrong place."""
        at, end = self.machine(1), ":hunter2@host"
        for start in "redis:/", "Valkeys:/", "redis:///", "redis//", "redis:", "":
            for words in ["import"], ["import", "--check"], ["export", "--follow"]:
                said = self.kvs(at, *words, start + end, status=2).output
                self.assertNotIn("hunter2", said)
                self.assertIn("redis://", said)
        for url in f"redis:/{end}", f"valkey://{end}":
            for words in ["export"], ["export", "a/"], ["export", "--since"]:
                self.assertNotIn("hunter2", self.kvs(at, *words, url, status=2).output)
            self.assertNotIn("hunter2", self.kvs(url, "export", status=2).output)

    def test_export_needs_follow(self) -> None:
        """A URL is a prefix only if keys begin with it."""
        at = self.machine(1)
        self.kvs(at, "put", "--db", "1", "redis://ann@known/a", "green")
        for url in "redis://host", "rediss://host", "valkey://host", "redis://a@host":
            result = self.kvs(at, "export", url, status=2)
            self.assertEqual(result.stdout, "")
            self.assertIn("needs --follow", result.stderr)
        for prefix in "redis://", "redis://ann@known":
            self.assertIn("green", self.kvs(at, "export", prefix).stdout)
