"""``kvs link add``: URLs with a path, and the warnings."""

from __future__ import annotations

from click.testing import CliRunner, Result
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.main import main
from twisted_kvs.links.link_file import parse_link_file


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

    def test_comma(self) -> None:
        """A name with a comma stays one rule, with a warning."""
        added = self.add("--send orders,returns")
        self.assertEqual(parse_link_file(added.stdout).rules.send, ("orders,returns",))
        self.assertIn("--send orders,returns is one rule", added.stderr)

    def test_name_that_the_certificates_lack(self) -> None:
        """There is no warning if they have the name, or if they are not used."""
        said = self.add("--pull a --office b.example:443").stderr
        self.assertIn("lack the name b.example", said)
        for options in (
            *("", "--office Balancer.example:443", "--office http://b.example"),
            "--office b.example:443 --ca kvs-cluster/ca.crt",
        ):
            self.assertEqual(self.add(f"--pull a {options}").stderr, "")
