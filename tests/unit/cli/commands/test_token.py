"""``kvs token`` and ``kvs revoke``, as an operator uses them."""

from __future__ import annotations

import json
import time
from datetime import UTC, datetime
from pathlib import Path
from resource import RLIMIT_FSIZE, getrlimit, setrlimit
from urllib.parse import urlsplit

from click.testing import CliRunner, Result
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.client_options import Failed
from twisted_kvs.cli.main import main
from twisted_kvs.core.auth.client_tokens import decode_token
from twisted_kvs.core.auth.link_tokens import decode_link_token
from twisted_kvs.core.errors import Unauthorized
from twisted_kvs.service.auth_file import AuthFile

FIRST, SECOND = "a" * 32, "b" * 32


class TokenTests(SynchronousTestCase):
    """Issuing a token."""

    def setUp(self) -> None:
        """Write an auth file."""
        self.path = Path(self.mktemp())
        self.path.write_text(f"{FIRST}\n\n{SECOND}\n")

    def issue(self, *arguments: str) -> Result:
        """Run the command."""
        given = ("token", "--name", "shop", "--rights", "read,write", *arguments)
        environ = {"KVS_AUTH_FILE": f'"{self.path}"\n'}
        return CliRunner().invoke(main, given, env=environ)

    def test_token(self) -> None:
        """Standard output is the token alone; what it allows is on standard error."""
        result = self.issue("--prefix", "cart/", "--line", "2")
        self.assertEqual(result.exit_code, 0, result.output)
        token = decode_token(result.stdout.strip().encode(), [SECOND.encode()])
        self.assertEqual(token[:3], ("shop", {"read", "write"}, "cart/"))
        self.assertIn("read and write, keys that begin with 'cart/'", result.stderr)

    def test_comments(self) -> None:
        """A comment signs nothing, and the lines behind it keep their numbers."""
        self.path.write_text(f"#{FIRST}\n{SECOND}\n{FIRST}\n")
        for arguments, secret in (((), SECOND), (("--line=3",), FIRST)):
            text = self.issue(*arguments).stdout.strip()
            self.assertEqual(
                decode_token(text.encode(), [secret.encode()]).name, "shop"
            )
        self.assertIn("2 secrets, in line 2, 3", self.issue("--line=1").stderr)
        self.path.write_text("#" * 40)
        self.assertIn("only comments", self.issue().stderr)

    def test_blank_lines(self) -> None:
        """The command names the line that an operator must delete to revoke a token."""
        self.path.write_text(f"{FIRST}\n\n\n{SECOND}\n")
        self.assertIn("line 2 (line 4 in an editor", self.issue("--line=2").stderr)

    def test_days(self) -> None:
        """A token for a day more expires a day later; the command says when."""
        expires = []
        for days in ("1", "2"):
            result = self.issue("--days", days)
            token = decode_token(result.stdout.strip().encode(), [FIRST.encode()])
            expires.append(token.expires_s)
            date = datetime.fromtimestamp(token.expires_s, UTC).date()
            self.assertIn(f"until {date}", result.stderr)
        self.assertIn(expires[1] - expires[0] - 86400, range(60))

    def test_all_keys(self) -> None:
        """Without a prefix the token is for all keys, which the command says."""
        result = self.issue()
        token = decode_token(result.stdout.strip().encode(), [FIRST.encode()])
        self.assertEqual(token.prefix, "")
        self.assertIn("all keys", result.stderr)

    def test_refused(self) -> None:
        """A bad option gets an error that says why, and no token."""
        for arguments, reason in (
            (("--line", "3"), "has 2 secrets"),
            (("--rights", "read,list"), "read, write, admin"),
            (("--rights", ""), "read, write, admin"),
            (("--name", "two words"), "two words"),
            (("--auth-file", self.mktemp()), "No such file"),
        ):
            result = self.issue(*arguments)
            self.assertNotEqual(result.exit_code, 0)
            self.assertEqual(result.stdout, "")
            self.assertIn(reason, result.stderr)


class RevokeTests(SynchronousTestCase):
    """The files of ``kvs init``, and a node that reads its copy of the auth file."""

    def setUp(self) -> None:
        self.top, self.clock = Path(self.mktemp()), Clock()
        self.kvs("init", f"--dir={self.top}", "a")
        self.node = AuthFile(
            str(self.top / "a_8080/auth"), clock=self.clock, mark=tuple
        )
        self.node.startService()

    def kvs(self, *arguments: str, status: int = 0) -> Result:
        environ = {"KVS_AUTH_FILE": str(self.top / "auth")}
        result = CliRunner().invoke(main, arguments, env=environ)
        self.assertEqual(result.exit_code, status, result.output)
        return result

    def issue(self, name: str, *more: str) -> str:
        result = self.kvs("token", f"--name={name}", "--rights=read", *more)
        self.assertNotIn("eyJ", result.stderr)
        return result.stdout.strip()

    def accepts(self, token: str | None) -> bool:
        self.clock.pump([1, 1])
        try:
            return bool(self.node.decode(f"Bearer {token}".encode()))
        except Unauthorized as error:
            self.assertIn("is revoked", str(error))
            return False

    def test_one_token(self) -> None:
        """Other tokens with its name stay valid, and peers can see the change."""
        url, other = self.issue("shop", "--url"), self.issue("shop", "--days=1")
        token, marks = urlsplit(url).password, self.node.marks()
        self.assertTrue(self.accepts(token))
        self.kvs("revoke", url)
        self.assertFalse(self.accepts(token))
        self.assertTrue(self.accepts(other))
        self.assertTrue(self.accepts(self.issue("shop")))
        self.assertNotEqual(self.node.marks(), marks)

    def test_name(self) -> None:
        """All its tokens end, also if the file was saved on Windows."""
        tokens = self.issue("shop"), self.issue("shop", "--line=4"), self.issue("blog")
        for path in self.top.rglob("auth"):
            path.write_text(path.read_text().strip(), "utf-16", newline="\r\n")
        self.kvs("revoke", "shop")
        self.kvs("revoke", "shop")
        self.assertEqual(list(map(self.accepts, tokens)), [False, False, True])
        self.assertEqual((self.top / "auth").read_text().count("revoked"), 1)
        refused = self.kvs("token", "--name=shop", "--rights=read", status=2)
        self.assertIn("choose another", refused.stderr)

    def file_of(self, shop: str) -> str:
        """Return a shop's file, which is 2 ms newer than the one before."""
        self.clock.advance(0.002)
        self.patch(time, "time", lambda: 1.8e9 + self.clock.seconds())
        return self.kvs("link", "add", shop, "--pull=price:").stdout

    def accepts_file(self, file: str) -> bool:
        self.clock.pump([1, 1])
        header = f"Bearer {json.loads(file)['token']}".encode()
        try:
            return bool(self.node.decode_link(header))
        except Unauthorized as error:
            self.assertIn("is revoked", str(error))
            return False

    def test_file_of_a_shop(self) -> None:
        """The shop's older files end with it; newer ones and other shops' stay."""
        files = [*map(self.file_of, ["other", "shop", "shop", "shop", "shop"])]
        self.assertIn("all older files of shop", self.kvs("revoke", files[3]).stdout)
        self.kvs("revoke", files[1])
        files.append(self.file_of("shop"))
        accepted = [*map(self.accepts_file, files)]
        self.assertEqual(accepted, [True, False, False, False, True, True])

    def test_line_of_release_0_8(self) -> None:
        """
        A revocation that 0.8 wrote ends only one file of a shop.  Revoking that file
        again also ends the older files.
        """
        files = self.file_of("shop"), self.file_of("shop")
        token = decode_link_token(json.loads(files[1])["token"].encode(), None)
        for path in self.top.rglob("auth"):
            path.write_text(f"{path.read_text()}revoked {token.id}  # the link\n")
        self.assertEqual([*map(self.accepts_file, files)], [True, False])
        self.kvs("revoke", files[1])
        self.assertFalse(self.accepts_file(files[0]))

    def test_file_from_the_future(self) -> None:
        """After its revocation, no file is issued that would be refused."""
        self.kvs("revoke", self.file_of("shop"))
        self.patch(time, "time", lambda: 1.7e9)
        refused = self.kvs("link", "add", "shop", "--pull=price:", status=2)
        self.assertIn("check the clock", refused.stderr)

    def test_name_of_a_file(self) -> None:
        """An operator who gives the file's name is told that the file still works."""
        self.top = self.top.absolute()
        self.enterContext(CliRunner().isolated_filesystem())
        Path("shop.link").write_text(self.file_of("shop"))
        self.assertIn("$(cat shop.link)", self.kvs("revoke", "shop.link").stderr)

    def test_mistyped_revocation(self) -> None:
        """All commands warn, and what they do outlasts the removal of the line."""
        name, auth = "invoice-worker-production", self.top / "auth"
        old, slip = self.issue(name), f"revoked:{name}\n"
        for path in self.top.rglob("auth"):
            path.write_text(slip + path.read_text().replace("tor\n", f"tor\n{slip}"))
        (self.top / "client.env").unlink()
        results = [
            self.kvs("token", "--name=shop", "--rights=read"),
            self.kvs("init", f"--dir={self.top}", "a"),
            self.kvs("revoke", name),
        ]
        for result in results:
            self.assertIn("mistyped revocation, in line 1, 5:", result.stderr)
        auth.write_text(auth.read_text().replace(slip, ""))
        said = self.kvs("init", f"--dir={self.top}", "--update-copies").stderr
        self.assertEqual(said, "")
        self.assertTrue(self.accepts(results[0].stdout.strip()))
        self.assertFalse(self.accepts(old))

    def test_operator(self) -> None:
        """``kvs init`` notices, and can issue a valid token again."""
        self.kvs("revoke", "operator")
        init = "init", f"--dir={self.top}", "a"
        self.assertIn("is revoked", self.kvs(*init).stderr)
        (self.top / "client.env").unlink()
        self.assertEqual(self.kvs(*init).stderr, "")

    def test_copies(self) -> None:
        """Any of the files may be named, and a damaged one holds up no other."""
        self.kvs("init", f"--dir={self.top}", "b", "c")
        (self.top / "b_8080/auth").write_text("junk")
        copy = f"--auth-file={self.top}/a_8080/auth"
        self.assertIn(
            "b_8080", self.kvs("revoke", "shop", copy, status=Failed.exit_code).stderr
        )
        for path in "auth", "a_8080/auth", "c_8080/auth":
            self.assertIn("revoked shop", (self.top / path).read_text())

    def test_full_disk(self) -> None:
        """No part of the line stays, for it could name another client."""
        before, limits = (self.top / "auth").read_bytes(), getrlimit(RLIMIT_FSIZE)
        self.issue("shop")  # Imports the command, which may write its bytecode.
        setrlimit(RLIMIT_FSIZE, (len(before + b"revoked shop"), limits[1]))
        try:
            self.kvs("revoke", "shop-old", status=Failed.exit_code)
        finally:
            setrlimit(RLIMIT_FSIZE, limits)
        self.assertEqual((self.top / "auth").read_bytes(), before)

    def test_incomplete_token(self) -> None:
        """A part of a token is not taken for a name."""
        before, token = (self.top / "auth").read_bytes(), self.issue("shop")
        for given in token[:-1], token[:30], token[-43:], "", "two words":
            self.kvs("revoke", "--", given, status=2)
        self.assertEqual((self.top / "auth").read_bytes(), before)
