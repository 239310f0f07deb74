"""``kvs link add``: names at head office, many shops, URLs, and the warnings."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from click.testing import CliRunner, Result
from twisted.trial.unittest import SynchronousTestCase

from tests.process.harness import clean_environment
from twisted_kvs.cli.main import main
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.link_file import parse_link_file, read_link_file


class AddTests(SynchronousTestCase):
    """``kvs init`` has made certificates for a.example and balancer.example."""

    def setUp(self) -> None:
        self.runner = CliRunner(env={"KVS_AUTH_FILE": None})
        self.enterContext(self.runner.isolated_filesystem())
        self.runner.invoke(main, "init a.example:8080 --name balancer.example")

    def add(self, options: str, status: int = 0) -> Result:
        result = self.runner.invoke(
            main, f"link add s {options}", catch_exceptions=False
        )
        self.assertEqual(result.exit_code, status, result.output)
        return result

    def test_paths(self) -> None:
        """A URL may have a path, but no query."""
        added = self.add("--pull a --office https://a.example/x/kvs/,a.example:1/y")
        urls = ["https://a.example:443/x/kvs", "https://a.example:1/y"]
        self.assertEqual(parse_link_file(added.stdout).office, urls)
        refused = self.add("--pull a --office https://a.example/kvs?a=b", 2)
        self.assertIn("without a query", refused.stderr)

    def test_names_at_head_office(self) -> None:
        """Each ``--as`` belongs to the rule before it, in that rule's database."""
        added = self.add(
            "--pull a --receive {shop}:j --as {shop}:j --pull 3/b --as 3/{shop}:b "
            "--pull 2/c --days 5 --as=d --send e"
        )
        self.assertEqual(
            parse_link_file(added.stdout).rules.rules(),
            [
                Rule("pull", "a"),
                Rule("pull", "b", 3, "{shop}:b"),
                Rule("pull", "c", 2, "d"),
                Rule("send", "e"),
                Rule("receive", "s:j", 0, "{shop}:j"),
            ],
        )

    def test_placeholder_without_as(self) -> None:
        """The name is taken literally, and there is a warning."""
        added = self.add("--pull {shop}:a")
        self.assertEqual(parse_link_file(added.stdout).rules.pull, ("{shop}:a",))
        self.assertIn("is taken literally", added.stderr)

    def test_allow(self) -> None:
        """A new file always says what it allows; by default no prefix."""
        self.assertEqual(parse_link_file(self.add("--pull a").stdout).allow, ())
        added = self.add("--pull a --allow b: --allow 3/{shop}:")
        self.assertEqual(parse_link_file(added.stdout).allow, ("b:", "3/s:"))

    def test_bad_input(self) -> None:
        """The error names the cause, and no file is written."""
        for options, words in {
            "--as b --pull a": "once after its rule",
            "--pull a --as b --as c": "once after its rule",
            "--pull a --as ''": "got no name",
            "--pull 3/a --as 4/b": "expected database 3",
            "--pull a --as ~link:": "other keys than those of the links",
            "--pull a --allow ''": "--allow: got '', expected a printable name",
            "--pull a --allow 'b*'": "not a pattern",
            "--pull a --allow 99/b": "a database below 16",
            "--pull a" + " --allow b" * 33: "at most 32",
            "--pull a b": "expected --dir",
            "t --dir out --push a --as b": "both reach b at head office",
            "t ../u --dir out --push a": "got the name '../u'",
        }.items():
            refused = self.add(options, 2)
            self.assertIn(words, refused.stderr)
            self.assertEqual((refused.stdout, os.path.exists("out")), ("", False))

    def test_many_shops(self) -> None:
        """Each gets a file with its own names, which only the owner can read."""
        Path("out").mkdir()
        Path("out/s1.link").touch(0o644)
        names = " ".join([f"s{number}" for number in range(1, 500)])
        added = self.add(f"{names} --dir out --receive {{shop}}:j --as {{shop}}:j")
        self.assertEqual(added.stdout, "wrote 500 files to out\n")
        modes = [path.stat().st_mode & 0o777 for path in Path("out").iterdir()]
        self.assertEqual(modes, [0o600] * 500)
        [rule] = read_link_file("out/s37.link").rules.rules()
        self.assertEqual(rule.name, "s37:j")

    def test_redirected_output(self) -> None:
        """Only its owner can read a file that the shell has made for the output."""
        words = ["-m", "twisted_kvs", "link", "add", "s", "--pull", "a"]
        with Path("s.link").open("wb") as file:
            os.fchmod(file.fileno(), 0o644)
            environ = clean_environment({})
            subprocess.run(
                [sys.executable, *words], stdout=file, env=environ, check=True
            )
        self.assertEqual(Path("s.link").stat().st_mode & 0o777, 0o600)
        self.assertEqual(read_link_file("s.link").rules.name, "s")

    def test_comma(self) -> None:
        """A name with a comma stays one rule, with a warning."""
        added = self.add("--send orders,returns")
        self.assertEqual(parse_link_file(added.stdout).rules.send, ("orders,returns",))
        self.assertIn("--send orders,returns is one rule", added.stderr)
        self.assertIn("repeat --allow", self.add("--pull a --allow b:,c:").stderr)

    def test_mistyped_placeholder(self) -> None:
        """A warning says so, because all shops would share one list."""
        added = self.add("--send a --as {Shop}:a")
        self.assertIn("{Shop} is taken literally", added.stderr)
        self.assertEqual(self.add("--send {a}b --as {shop}:{a}b").stderr, "")

    def test_name_that_the_certificates_lack(self) -> None:
        """There is no warning if they have the name, or if they are not used."""
        said = self.add("--pull a --office b.example:443").stderr
        self.assertIn("lack the name b.example", said)
        for options in (
            *("", "--office Balancer.example:443", "--office http://b.example"),
            "--office b.example:443 --ca kvs-cluster/ca.crt",
        ):
            self.assertEqual(self.add(f"--pull a {options}").stderr, "")
