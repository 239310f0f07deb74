"""``kvs link``, and the lines of ``kvs status`` about links."""

from __future__ import annotations

import json
from pathlib import Path

from click.testing import CliRunner, Result
from twisted.trial.unittest import SynchronousTestCase

from tests.support.cli.machines import CommandsCase
from tests.support.links.shops import pass_wall_time, report
from twisted_kvs.cli.admin.link_table import SHOWN_MAX, link_lines
from twisted_kvs.cli.commands import link_resume
from twisted_kvs.cli.main import main
from twisted_kvs.core.auth.link_tokens import decode_link_token
from twisted_kvs.links.link_file import parse_link_file
from twisted_kvs.service.auth_file import read_auth_file


class AddTests(SynchronousTestCase):
    """``kvs link add`` in the directory in which ``kvs init`` has run."""

    def setUp(self) -> None:
        self.runner = CliRunner(env={"KVS_AUTH_FILE": None})
        self.enterContext(self.runner.isolated_filesystem())

    def kvs(self, line: str, *, fails: bool = False) -> Result:
        result = self.runner.invoke(main, line, catch_exceptions=False)
        self.assertEqual(result.exit_code != 0, fails, result.output)
        return result

    def assert_refused(self, line: str, words: str) -> None:
        """Nothing that looks like a file is printed."""
        result = self.kvs(f"link add {line}", fails=True)
        self.assertIn(words, result.stderr)
        self.assertEqual(result.stdout, "")

    def test_defaults(self) -> None:
        """The addresses, the CA and the secret are those of ``kvs init``."""
        self.kvs("init a.example:8080 b.example:8080")
        file = parse_link_file(self.kvs("link add s --pull a --pull 3/b").stdout)
        self.assertEqual(file.office, [f"https://{n}.example:8080" for n in "ab"])
        self.assertEqual(file.ca, Path("kvs-cluster/ca.crt").read_text())
        token = decode_link_token(
            file.token.encode(), read_auth_file("kvs-cluster/auth")
        )
        self.assertEqual((token.rules, file.rules.pull), (file.rules, ("a", "3/b")))

    def test_without_auth_file(self) -> None:
        """Without ``kvs init``, the operator names head office."""
        self.assert_refused("s --send a --auth-file ''", "--office")
        text = self.kvs(
            "link add s --send a --auth-file '' --office a.example:80"
        ).stdout
        self.assertEqual(parse_link_file(text).office, ["http://a.example:80"])

    def test_refused(self) -> None:
        """A revoked or invalid name, bad rules and a private key are refused."""
        self.kvs("init a.example:8080")
        self.kvs("revoke gone")
        self.assert_refused("gone --pull a", "revoked")
        self.assert_refused("a:b --pull a", "got the name")
        self.assert_refused("s", "0 rules")
        self.assert_refused("s --pull a --ca kvs-cluster/ca.key", "private key")
        self.assert_refused("s --pull a --ca kvs-cluster/auth", "valid certificate")

    def test_most_rules(self) -> None:
        """If the rules do not fit into a token, the error says so."""
        self.kvs("init a.example:8080")
        rules = " ".join([f"--pull {n:0100}" for n in range(32)])
        self.assert_refused(f"s {rules}", "too long")

    def test_groups(self) -> None:
        """A cluster with groups cannot have shops."""
        self.kvs("init a.example:8080 --groups 2")
        self.assert_refused("s --pull a", "KVS_GROUPS")


class OfficeTests(CommandsCase):
    """``kvs status`` and ``kvs link resume`` at a head office."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        self.office = self.machine(1)
        self.network.advance(1)

    def printed(self, line: str, status: int = 0) -> str:
        return self.kvs(self.office, *line.split(), status=status).output

    def test_no_links(self) -> None:
        """A cluster without links shows nothing of them."""
        self.assertNotIn("link", self.printed("status"))
        self.assertNotIn("links", json.loads(self.printed("status --json")))
        self.assertEqual(self.printed("link resume"), "no link is held\n")

    def test_status_without_replicas(self) -> None:
        """A node that cannot read keys shows its status at once."""
        alone = self.machine(1, K="1", VIEW="10.0.0.9:7000,10.0.0.2:7000")
        began = self.network.seconds()
        result = self.kvs(alone, "status")
        self.assertEqual(result.stderr, "")
        self.assertLess(self.network.seconds() - began, 2)

    def test_status(self) -> None:
        """The worst link comes first, with its reason and what to do."""
        report(self.office, "a")
        report(self.office, "b", every_s=1)
        report(self.office, "c", held=True, reason="it was restored")
        self.network.advance(3)
        self.assertRegex(
            self.printed("status"),
            "\nlinks: 1 held, 1 cut, 1 live\n"
            "  c: held, not live for .*, last contact .* ago, 0 waiting\n"
            "    'push sale:': it was restored\n"
            "  b: cut, .*\n    the shop does not report\n"
            "  a: live, .*\n.*kvs link resume\n$",
        )
        self.assertEqual(len(json.loads(self.printed("status --json"))["links"]), 3)

    def test_texts_of_shops(self) -> None:
        """A shop can neither control the terminal, nor forge the line of another."""
        self.patch(link_resume, "WAIT_S", 0)  # This shop never counts anew.
        report(self.office, held=True, reason="\x1b[2J\u202e\n  other: live")
        for command in "status", "link resume":
            self.assertIn(r"\x1b[2J\u202e\n  other: live", self.printed(command))

    def test_resume_shows_the_choices(self) -> None:
        """Without a choice, the command says what each would do, and does nothing."""
        report(self.office, held=True)
        text = self.printed("link resume")
        self.assertIn("and deletes 2 keys, such as shop7:sale:private", text)
        self.assertIn("deletes none, and copies 2 keys to the shop", text)
        self.assertIn("expected the NAME", self.printed("link resume --fill", 2))
        self.assertIn("no link 'x'", self.printed("link resume x --fill", 2))
        self.assertIn("one of them", self.printed("link resume --fill --continue", 2))
        self.assertNotIn("choices", report(self.office, held=True))

    def test_resume(self) -> None:
        """A choice reaches the named shop only, or all."""

        def choices() -> list[object]:
            return [report(self.office, n, held=True).get("choices") for n in "ab"]

        choices()
        self.printed("link resume a --fill")
        self.assertEqual(choices(), [{"h1": "fill"}, None])
        self.printed("link resume --all --continue")
        self.assertEqual(choices(), [{"h1": "continue"}] * 2)


class TableTests(SynchronousTestCase):
    """The lines of ``kvs status``."""

    def test_a_thousand_shops(self) -> None:
        """Of many shops, only the worst are listed."""
        states = ["live"] * 899 + ["cut"] * 100 + ["held"]
        fields = {"end": "office", "last_contact": 1.0, "waiting": 0, "rules": []}
        links = [{"name": f"s{n}", "state": s, **fields} for n, s in enumerate(states)]
        summary, first, *others, more, _ = link_lines(links, 3 * 86400 + 1)
        self.assertEqual(summary, "links: 1 held, 100 cut, 899 live")
        self.assertEqual(first, "  s999: held, last contact 3 days ago, 0 waiting")
        self.assertEqual(len(others), SHOWN_MAX - 1)
        self.assertIn("980 more", more)
