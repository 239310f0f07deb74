"""The auth file of a running node."""

from __future__ import annotations

import os
from pathlib import Path

from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.auth.secrets import Secrets
from twisted_kvs.core.errors import BadConfiguration, Unauthorized
from twisted_kvs.service.auth_file import DAY_S, REREAD_S, AuthFile

OLD, NEW = "a" * 32, "b" * 32
TOKEN = AccessToken("cart", frozenset({"read"}), "", 2e9)


def header_of(secret: str) -> bytes:
    """Return the header with a new token."""
    return f"Bearer {encode_token(TOKEN, secret.encode())}".encode()


class AuthFileTests(SynchronousTestCase):
    """A file that changes while a node runs."""

    def setUp(self) -> None:
        """Start with one secret."""
        self.path = Path(self.mktemp())
        self.path.write_text(OLD)
        self.clock = Clock()
        self.file = AuthFile(str(self.path), clock=self.clock)
        self.file.startService()
        self.addCleanup(lambda: self.assertEqual(self.clock.getDelayedCalls(), []))
        self.addCleanup(self.file.stopService)

    def later(self, looks: int = 2) -> list[str]:
        """Let the node look at the file; return its log lines of level warn."""
        with capturedLogs() as events:
            for _ in range(looks):
                self.clock.advance(REREAD_S)
        return [str(x["path"]) for x in events if x["log_level"] is LogLevel.warn]

    def assert_valid(self, *secrets: str) -> None:
        """Exactly the tokens that these secrets have signed are valid."""
        for secret in (OLD, NEW):
            if secret in secrets:
                self.assertEqual(self.file.decode(header_of(secret)), TOKEN)
            else:
                self.assertRaises(Unauthorized, self.file.decode, header_of(secret))

    def test_change(self) -> None:
        """A new line counts without a restart, and so does a removed one."""
        self.assert_valid(OLD)
        self.path.write_text(f"{NEW}\n{OLD}\n")
        self.assertEqual(self.later(), [])
        self.assert_valid(OLD, NEW)
        self.path.write_text(NEW)
        self.later()
        self.assert_valid(NEW)

    def test_mistyped_revocation(self) -> None:
        """The node obeys it and warns; tokens that it has signed stay valid."""
        slip = "revoked:cart,invoice-worker-production"
        other = TOKEN._replace(name="blog")
        self.path.write_text(f"{OLD}\n{slip}\n")
        with capturedLogs() as events:
            self.clock.pump([REREAD_S] * 4)
        [warning] = [formatEvent(x) for x in events if x["log_level"] is LogLevel.warn]
        self.assertIn("mistyped revocation, in line 2", warning)
        self.assert_valid()
        for secret in OLD, slip:
            header = f"Bearer {encode_token(other, secret.encode())}".encode()
            self.assertEqual(self.file.decode(header), other)

    def test_unreadable_for_a_moment(self) -> None:
        """A revoked token is refused as soon as the new file can be read."""
        away = self.path.with_name("away")
        self.path.rename(away)
        away.write_text(NEW)
        self.assertEqual(self.later(), [str(self.path)])
        self.assert_valid(OLD)
        # Nothing of the file changes, as when its directory becomes readable.
        self.path.symlink_to(away.absolute())
        self.assertEqual(self.later(), [])
        self.assert_valid(NEW)

    def test_on_demand(self) -> None:
        """An operator need not wait; what is wrong is logged each time."""
        self.path.write_text(NEW)
        self.file.read_again()
        self.assert_valid(NEW)
        self.path.write_text("short")
        with capturedLogs() as events:
            self.file.read_again()
            self.file.read_again()
        self.assertEqual([x["path"] for x in events], [str(self.path)] * 2)
        self.assertEqual(self.later(), [])

    def test_replaced(self) -> None:
        """A file that another one replaces is read, though size and time are equal."""
        other = Path(self.mktemp())
        other.write_text(NEW)
        times = self.path.stat()
        os.utime(other, ns=(times.st_atime_ns, times.st_mtime_ns))
        other.replace(self.path)
        self.later()
        self.assert_valid(NEW)

    def test_half_written(self) -> None:
        """A file is read only when it has not changed for a while."""
        self.path.write_text("")
        self.assertEqual(self.later(1), [])
        self.path.write_text(f"{OLD}\n{NEW}")
        self.assertEqual(self.later(), [])
        self.assert_valid(OLD, NEW)

    def test_bad(self) -> None:
        """A file that becomes bad changes nothing; the log says so once."""
        for spoil in (
            lambda: self.path.write_text("short"),
            lambda: self.path.write_bytes(b"\n" + b"\xff" * 32),
            self.path.unlink,
        ):
            spoil()
            self.assertEqual(self.later(10), [str(self.path)])
            self.assert_valid(OLD)
        self.path.write_text(NEW)
        self.assertEqual(self.later(), [])
        self.assert_valid(NEW)

    def test_commented_out(self) -> None:
        """That revokes a line."""
        self.path.write_text(f"#{OLD}\r\n{NEW}\r\n", "utf-16")
        self.assertEqual(self.later(), [])
        self.assert_valid(NEW)
        self.assertRaises(Unauthorized, self.file.decode, header_of(f"#{OLD}"))
        self.path.write_text(f"# Büro\n# {NEW}\n{OLD}", "cp1252")
        self.assertEqual(self.later(), [])
        self.assert_valid(OLD)

    def test_only_a_comment(self) -> None:
        """No token is valid, and the node is not open."""
        self.path.write_text("#" * 40)
        self.assertEqual(self.later(), [str(self.path)])
        self.assertRaises(Unauthorized, self.file.decode, header_of("#" * 40))

    def test_marks(self) -> None:
        """They tell sets of secrets apart, also while the cluster's secret changes."""

        def marks(text: str, *cluster: bytes) -> tuple[bytes, ...]:
            self.path.write_text(text)
            mark = Secrets(cluster).marks
            return AuthFile(str(self.path), clock=self.clock, mark=mark).marks()

        [both] = marks(f"{OLD}\n{NEW}", b"x")
        self.assertEqual(marks(f"# ours\n{NEW}\n{OLD}\n{NEW}", b"y", b"x")[1], both)
        others = marks(OLD, b"x") + marks("", b"x") + marks(f"{OLD}\n{NEW}", b"y")
        self.assertEqual(len({both, b"", *others}), 5)

    def test_token_expires_soon(self) -> None:
        """The log names it once a day in its last two weeks, except on the last day."""

        def wall_us() -> int:
            return int((TOKEN.expires_s - 15.5 * DAY_S + self.clock.seconds()) * 1e6)

        file = AuthFile(str(self.path), clock=self.clock, wall_us=wall_us)
        file.startService()
        self.addCleanup(file.stopService)
        counts = []
        for _ in range(17):
            with capturedLogs() as events:
                for blanks in (b"", b"", b" "):
                    file.decode(header_of(OLD) + blanks)
            counts.append(len(events))
            for event in events:
                self.assertIn("cart expires at 2033-05-18 03:33", formatEvent(event))
            self.clock.advance(DAY_S)
        self.assertEqual(counts, [0] * 2 + [1] * 13 + [0] * 2)

    def test_empty(self) -> None:
        """With an empty file no token is valid; the log says so."""
        self.path.write_text("")
        self.assertEqual(self.later(), [str(self.path)])
        self.assert_valid()

    def test_bad_at_start(self) -> None:
        """A node does not start with a file that it cannot use."""
        self.path.write_text("short")
        for path in (str(self.path), self.mktemp()):
            self.assertRaises(BadConfiguration, AuthFile, path, clock=self.clock)
