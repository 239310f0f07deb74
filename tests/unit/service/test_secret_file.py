"""The secret file of a node that release 0.3.0 has run, with comments as secrets."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.auth.secrets import Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.groups.processes.splitting import prepare
from twisted_kvs.service.configuration.options import Configuration, Options
from twisted_kvs.storage.sqlite.directory import StoreDirectory

ME = Name("127.0.0.1:8080")


class SecretFileTests(SynchronousTestCase):
    """A secret file, and a data directory."""

    def setUp(self) -> None:
        self.path, self.data = Path(self.mktemp()), Path(self.mktemp()).absolute()

    def open_store(self, secrets: Secrets) -> None:
        """Open and close the data directory, which binds it to the first secret."""
        store = StoreDirectory(self.data, name=ME, fingerprints=secrets.fingerprints)
        store.adopt(store.acquire())
        store.release()

    def configure(self, content: bytes) -> Configuration:
        """Return the configuration of a node with this secret file."""
        self.path.write_bytes(content)
        options = Options({})
        options.parseOptions([f"--secret-file={self.path}", f"--data-dir={self.data}"])
        return options.configuration

    def start(self, content: bytes, *secrets: bytes) -> str:
        """Check that a node starts with these secrets, and return its warnings."""
        node = self.configure(content)
        self.assertEqual(node.secrets.peer_keys, Secrets(secrets).peer_keys)
        self.open_store(node.secrets)
        return "\n".join(node.warnings)

    def test_comments_are_ignored(self) -> None:
        """A node that never signed with one accepts none, and has nothing to say."""
        for _ in range(2):
            self.assertEqual(self.start(b"# B\xfcro\nreal\n#old\n", b"real"), "")
            self.assertEqual(self.start(b"# ours\nreal\n#old\n", b"real"), "")
            self.assertEqual(self.start("real\r\n".encode("utf-16"), b"real"), "")

    def test_headings_in_other_styles(self) -> None:
        """
        Headings such as ``[cluster]`` are comments, too.  Text that may be a passphrase
        counts as a secret, with a warning.
        """
        rules = "\u2500" * 12, "== ours ==", "===the-shop===", "-- ours"
        for line in (*rules, "[cluster]", "/* old */", "<!-- old -->"):
            self.assertEqual(self.start(f"{line}\nreal".encode(), b"real"), "")
        for secret in (b"---x9", b"[x9!]", b"/*x9"):
            self.assertEqual(self.start(b"real\n" + secret, b"real", secret), "")
        said = self.start(b"real\nOld one:\nold", b"real", b"Old one:", b"old")
        self.assertIn("line 2 looks like a heading", said)

    def test_joined_files(self) -> None:
        """A byte order mark within the file does not make a comment a secret."""
        joined = "real\n".encode("utf-8-sig") + "# next\nnew\n".encode("utf-8-sig")
        self.assertEqual(self.start(joined, b"real", b"new"), "")

    def test_appended_in_another_encoding(self) -> None:
        """Such a file is refused: its secrets would be others than the ones written."""
        old, new = "a1" * 16 + "\r\n", "b2" * 16 + "\r\n"
        for content in (
            old.encode("utf-16") + new.encode(),
            old.encode() + new.encode("utf-16-le"),
            (old * 3).encode() + new.encode("utf-16-le"),
        ):
            with self.assertRaisesRegex(SystemExit, "UTF-16; save .* as UTF-8"):
                self.configure(content)
        comment = "# あいうえおかきくけこ上\nreal\n"
        for encoding in "utf-16", "utf-16-be":
            content = (comment + old).encode(encoding)
            self.assertEqual(self.start(content, b"real", b"a1" * 16), "")

    def test_heading(self) -> None:
        """
        A comment that once served as the secret is accepted for one more start, since
        other members may still sign with it.
        """
        self.open_store(Secrets([b"# ours"]))
        said = self.start(b"# ours\nreal\n#old\n", b"real", b"# ours")
        self.assertRegex(said, "signed with line 1, a comment.*restart it once more")
        self.assertNotIn("ours", said)
        self.assertEqual(self.start(b"# ours\nreal\n#old\n", b"real"), "")

    def test_only_a_comment(self) -> None:
        """A new node refuses it; one that depends on it goes on until it is escaped."""
        with self.assertRaisesRegex(SystemExit, "only comments.*backslash"):
            self.configure(b"#x9!\n")
        self.open_store(Secrets([b"#x9!"]))
        for _ in range(2):
            self.assertRegex(self.start(b"#x9!\n", b"#x9!"), "line 1.*backslash")
        self.assertEqual(self.start(b"\\#x9!\nnew", b"#x9!", b"new"), "")

    def test_misread_file(self) -> None:
        """A node keeps signing with the only secret that the older members know."""
        content = "real".encode("utf-16-le")
        self.open_store(Secrets([content]))
        self.assertIn("goes on with it", self.start(content, content, b"real"))

    def test_groups(self) -> None:
        """The stores of groups open although the start before ended early."""
        prepare(self.data, 2, name=ME, secrets=Secrets([b"# ours"])).close()
        for _ in range(2):
            node = self.configure(b"# ours\nreal\n")
            self.assertEqual(len(node.warnings), 1)
            prepare(self.data, 2, name=ME, secrets=node.secrets).close()
