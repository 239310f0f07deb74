"""``--env-file``: a node's variables in a file."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.service.configuration.options import Configuration, Options


class EnvFileTests(SynchronousTestCase):
    """The file is in another directory than the process."""

    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.path = self.directory / "node.env"

    def read(self, text: str | bytes, *argv: str, **environ: str) -> Configuration:
        """Return the configuration of a node with this file."""
        self.path.write_bytes(text.encode() if isinstance(text, str) else text)
        options = Options(environ)
        options.parseOptions(["--env-file", str(self.path), *argv])
        return options.configuration

    def test_as_people_save_it(self) -> None:
        """A byte order mark, CRLF, quotes, comments and ``export`` change nothing."""
        node = self.read('\ufeffK=2\r\n\r\n # K=3\r\nexport IPPORT = "a:1" \r\n')
        self.assertEqual((node.replica_count, node.me), (2, "a:1"))

    def test_encodings(self) -> None:
        """Notepad and PowerShell write UTF-16, or a comment in Windows-1252."""
        text = "# Büro\r\nK=2\r\nIPPORT=a:1\r\n"
        for encoding in ("utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"):
            node = self.read(text.encode(encoding))
            self.assertEqual((node.replica_count, node.me), (2, "a:1"), encoding)
            self.assertEqual(node.warnings, ())

    def test_unknown_names(self) -> None:
        """Each gets one warning, which shows no secret that looks like a name."""
        node = self.read("VEIW=a:1\nAUTH_FILE=auth\nKVS_TSL_CERT=x\nhunter2=\nKVS_CA=x")
        wanted = (
            "VEIW in line 1 .* mean VIEW",
            "AUTH_FILE in line 2 .* mean KVS_AUTH_FILE",
            "KVS_TSL_CERT in line 3 .* mean KVS_TLS_CERT",
            "ignoring line 4 .* this name$",
        )
        for warning, pattern in zip(node.warnings, wanted, strict=True):
            self.assertRegex(warning, pattern)

    def test_setting_twice(self) -> None:
        """The last value counts; a warning names the lines, but shows no value."""
        text = "KVS_SECRET=hunter2\nK=2\nK='2'\nexport KVS_SECRET=hunter3"
        [warning] = self.read(text).warnings
        self.assertRegex(warning, "^ignoring KVS_SECRET in line 1 .*: line 4 sets it")
        self.assertNotIn("hunter", warning)

    def test_option_twice(self) -> None:
        """The same holds on the command line."""
        node = self.read("K=1", "--majority-keys=a*", "--majority-keys=b*")
        self.assertEqual(node.settings.majority_keys, ("b*",))
        self.assertIn("ignoring --majority-keys", *node.warnings)

    def test_empty(self) -> None:
        """A failed copy would otherwise start an open node without a word."""
        self.assertEqual(self.read("").warnings, (f"{self.path} has no settings",))

    def test_precedence(self) -> None:
        """An option comes before the file, and the file before the environment."""
        node = self.read("K=2\nIPPORT=a:1", "--replicas=1", IPPORT="b:1", VIEW="a:1")
        self.assertEqual((node.replica_count, node.me), (1, "a:1"))
        self.assertEqual(node.first_view, ("a:1",))

    def test_paths(self) -> None:
        """Only relative paths in the file count from its directory."""
        node = self.read("KVS_DATA_DIR='data'\nKVS_AUTH_FILE=/auth")
        self.assertEqual(node.directory, str(self.directory / "data"))
        self.assertEqual(node.auth_file, "/auth")
        node = self.read("KVS_DATA_DIR=", KVS_AUTH_FILE="auth")
        self.assertIsNone(node.directory)
        self.assertEqual(node.auth_file, str(Path("auth").absolute()))

    def test_mistakes(self) -> None:
        """The node ends with one line, which shows no line of the file."""
        for text, words in (
            ("K=1\nhunter2", "--env-file: cannot read line 2 of "),
            ("KVS_DATA_DIR=\0", "cannot read line 1"),
            ("KVS_DATA_DIR=data # here", "without comment"),
            ("K=1\nview=a:1", "has view, expected VIEW"),
            ("KVS_SECRET=hunter2ü".encode("cp1252"), "is not UTF-8"),
            ("K=1\n".encode("utf-16") + b"K=22\n", "only in part UTF-16"),
            ("# end".encode("utf-16") + b"\nKVS_AUTH_FILE=auth\n", "only in part"),
        ):
            said = str(self.assertRaises(SystemExit, self.read, text))
            self.assertIn(words, said)
            self.assertNotIn("hunter2", said)
        missing = ["--env-file", str(self.directory / "none")]
        said = str(self.assertRaises(SystemExit, Options({}).parseOptions, missing))
        self.assertRegex(said, "^kvs: --env-file: .*No such file")
