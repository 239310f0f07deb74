"""``kvs link set``, ``ls`` and ``rm`` at a head office whose shops only report."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any, cast

from click.testing import CliRunner
from msgspec.structs import replace
from twisted.internet.task import deferLater

from tests.support.cli.machines import CommandsCase
from tests.support.client.memory import MemoryClient, World
from tests.support.links.chain import RULES
from tests.support.links.shops import content, pass_wall_time, send, token_of
from tests.support.links.status_cases import new_report
from twisted_kvs.cli.main import main
from twisted_kvs.client import backup
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.reports import Hold, RuleStatus
from twisted_kvs.links.office import fleet_commands


class FleetCase(CommandsCase):
    """The shops a and b have connected."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        self.office = self.machine(1)
        self.network.advance(1)
        self.report("a")
        self.report("b")

    def printed(self, line: str, status: int = 0) -> str:
        return self.kvs(self.office, *shlex.split(line), status=status).output

    def report(self, name: str, **fields: Any) -> Any:
        """Let a shop report; return the setup that it gets, if any."""
        token, answer = token_of(replace(RULES, name=name)), {"check": ""}
        for _ in range(2):  # The second report says that the first check is done.
            call = replace(new_report(answer["check"]), **{"allow": (), **fields})
            answer = content(send(self.office, call, token).reply)
        return answer.get("setup")

    def listed(self, options: str = "") -> dict[str, Any]:
        links = json.loads(self.printed(f"link ls --json {options}"))
        return {one["name"]: one for one in links}


class SetTests(FleetCase):
    """``kvs link set``."""

    def test_rules(self) -> None:
        """Only the named shop gets the change, and ``--as`` names the rule before."""
        rules = "--pull offer: --as {shop}:offer: --pull 3/news: --drop 'send orders'"
        self.assertEqual(
            self.printed(f"link set a {rules}").splitlines()[:3],
            [
                "a: drop send orders",
                "a: add pull offer: as {shop}:offer:",
                "a: add pull 3/news:",
            ],
        )
        self.assertEqual(len(self.report("a")["rules"]["pull"]), 3)
        self.assertIsNone(self.report("b"))

    def test_dry_run(self) -> None:
        """A dry run shows the change, and no shop gets it."""
        self.assertEqual(
            self.printed("link set --all --pull offer: --dry-run"),
            "a, b: add pull offer:\nNothing was changed; this was a dry run.\n",
        )
        self.assertIsNone(self.report("a"))

    def test_many_shops(self) -> None:
        """Changes and warnings that differ only in the shop's name are shown once."""
        for number in range(30):
            self.report(f"s{number}")
        rules = "--receive {shop}:work --as {shop}:work --push card:"
        warning, *changes, _ = self.printed(f"link set --all {rules}").splitlines()
        shops = "a, b, s0 and 29 more"
        self.assertIn(f"{shops}: the shop's file does not allow 'push card:'", warning)
        added = "push card:", "receive {shop}:work as {shop}:work"
        self.assertEqual(changes, [f"{shops}: add {rule}" for rule in added])

    def test_slow_head_office(self) -> None:
        """The command waits for a change that takes seconds, as that of many shops."""
        change = fleet_commands.FleetCommands.change

        async def slow(*arguments: Any) -> Any:
            await deferLater(self.network, 10)
            return await change(*arguments)

        self.patch(fleet_commands.FleetCommands, "change", slow)
        self.assertIn("a, b: pause", self.printed("link set --all --pause"))

    def test_quota_and_pause(self) -> None:
        """The quota and the pause each stay until they are changed again."""
        self.printed("link set a --quota 100MiB")
        self.printed("link set a --pause")
        link = self.listed()["a"]
        self.assertEqual((link["quota"], link["is_paused"]), (100 * 2**20, True))
        self.printed("link set a --quota none --no-pause")
        link = self.listed()["a"]
        self.assertEqual((link["quota"], link["is_paused"]), (None, False))

    def test_scheme_is_not_guessed(self) -> None:
        """A node without TLS does not know whether its shops dial a proxy with TLS."""
        text = self.printed("link set a --office new.example:443", 2)
        self.assertIn("write https://new.example:443 or http://", text)
        self.printed("link set a --office http://c.example,https://d.example/kvs/")
        urls = ["http://c.example:80", "https://d.example:443/kvs"]
        self.assertEqual(self.listed()["a"]["office"], urls)

    def test_bare_address_of_a_node_with_tls(self) -> None:
        """If the command reaches the node over TLS, so do the shops."""

        class WithTls(MemoryClient):
            node = "https://10.0.0.1:7000"

        self.client_type = WithTls
        text = self.printed("link set a --office new.example:443")
        self.assertIn("a: dial https://new.example:443\n", text)

    def test_ca(self) -> None:
        """The shops get a CA only from ``--office-ca``, and never a private key."""
        self.enterContext(CliRunner().isolated_filesystem())
        CliRunner().invoke(main, "init a.example:8080")
        self.assertIn(
            "private key", self.printed("link set a --office-ca kvs-cluster/ca.key", 2)
        )
        self.assertIn(
            "--office-ca", self.printed("link set a --ca kvs-cluster/ca.crt", 2)
        )
        self.printed("link set a --office-ca kvs-cluster/ca.crt --office c.example:1")
        route = self.report("a")["route"]
        self.assertEqual(route["office"], ["https://c.example:1"])
        self.assertEqual(route["ca"], Path("kvs-cluster/ca.crt").read_text())

    def test_keep(self) -> None:
        """A setup that head office does not know stays until the operator chooses."""
        self.assertIsNone(self.report("a", setup_id="lost"))
        self.assertIn(
            "--keep shop, or --keep office", self.printed("link ls --outdated")
        )
        self.assertIn(
            "a: end the difference", self.printed("link set --all --keep office")
        )
        self.assertIsNotNone(self.report("a", setup_id="lost"))

    def test_bad_input(self) -> None:
        """The error names the cause, and nothing changes."""
        for options, words in {
            "--pull x": "expected the NAME of a shop, or --all",
            "a --all --pull x": "expected one of them",
            "a": "expected something to change",
            "c --pull x": "there is no shop 'c'",
            "a --drop price:": "expected a rule in quotes",
            "a --drop 'pull x'": "none of these shops has the rule 'pull x'",
            "a --pull x --drop 'pull price:' --as y": "once after its rule",
            "a" + " --pull x" * 33: "got 33 rules, expected at most 32",
            "a --quota 0": "expected none, or a size",
            "a --quota lots": "expected none, or a size",
            "a --pull 'x*'": "not a pattern",
            "a --pull b:": "of b both reach b:",
        }.items():
            self.assertIn(words, self.printed(f"link set {options}", 2))
        self.assertIsNone(self.report("a"))

    def test_cluster_without_shops(self) -> None:
        """A change for all is kept for the shops that open later."""
        self.office = self.machine(1)
        self.network.advance(1)
        common = "set for all shops, also for those that open later:\n  pause\n"
        self.assertIn(common, self.printed("link set --all --pause"))
        self.assertIn(common, self.printed("link ls"))
        self.printed("link rm --all")
        self.assertNotIn("set for all", self.printed("link ls"))


class ListTests(FleetCase):
    """``kvs link ls``, and what ``kvs status`` shows of a setup."""

    def test_table(self) -> None:
        """Each shop has a row, and the reasons follow."""
        self.printed("link set a --pause --quota 1mb")
        self.assertRegex(
            self.printed("link ls"),
            "^NAME +STATE +LAG +WAITING +BYTES +RELEASE +SETUP +CONTACT\n"
            r"a +paused .* of 1.0 MiB +0.10.0 +latest +. s ago\n"
            "b +live +- +0 .* 0.10.0 +latest +. s ago\n\n"
            "2 links: 1 paused, 1 live\n"
            "a: an operator has paused the link; to go on: .* a --no-pause\n$",
        )
        self.assertIn("links: 1 paused, 1 live", self.printed("status"))

    def test_a_command_for_several_shops_can_be_copied(self) -> None:
        self.printed("link set a b --pause")
        self.assertIn("kvs link set a b --no-pause\n", self.printed("link ls"))

    def test_filters(self) -> None:
        """A shop must match a pattern and each option."""
        self.report("ab", every_s=1)
        self.printed("link set a ab --pause")
        self.printed("link set b --pull offer:")
        self.network.advance(3)
        for options, names in {
            "'a*'": "a ab",
            "a b": "a b",
            "--state cut": "ab",
            "--state paused": "a ab",
            "'?' --state paused --state behind": "a b",
            "--outdated": "b",
        }.items():
            self.assertEqual([*self.listed(options)], names.split(), options)
        self.assertIn("no link matches", self.printed("link ls c"))

    def test_one_shop(self) -> None:
        """
        ``link ls`` shows a shop's rules with their names at head office, and says why a
        rule is behind.
        """
        self.printed("link set a --pull offer: --as own:{shop}:")
        text = self.printed("link ls a")
        self.assertRegex(text, r"\npull offer: +own:a:\* +behind")
        self.assertRegex(text, r"\nreceive jobs +a:jobs +live")
        for shown in text, self.printed("status"):
            self.assertIn("'pull offer: as own:{shop}:': the shop does not run", shown)

    def test_hold_of_a_renamed_rule(self) -> None:
        """``kvs link resume`` names the keys as head office has them."""
        self.printed("link set a --push sale: --as sold:{shop}:")
        rule, hold = (
            Rule("push", "sale:", 0, "sold:{shop}:"),
            Hold("h", deletes=1, examples=["sale:1"]),
        )
        setup_id = self.report("a")["id"]
        self.report("a", setup_id=setup_id, rules=[RuleStatus(rule, "held", hold=hold)])
        text = self.printed("link resume")
        self.assertIn("  push sale: as sold:{shop}: (counted", text)
        self.assertIn("such as sold:a:1\n", text)

    def test_texts_of_shops(self) -> None:
        """A shop cannot forge the row of another."""
        self.report("a", release="1\nb", allow=("x\nb",), obstacle="y\nb")
        for line in "link ls", "link ls a":
            self.assertNotIn("\nb", self.printed(line).replace("\nb     live", ""))


class RemoveTests(FleetCase):
    """``kvs link rm``."""

    def fill(self, count: int) -> None:
        """Restore some sales of the shop a, the record of their mirror, and a price."""
        keys = [*(f"a:sale:{number}" for number in range(count)), "price:1"]
        keys.append("~link:mirror:a:push sale:")
        lines = [json.dumps({"key": key, "value": "1"}) for key in keys]
        with MemoryClient(cast(World, self.network), self.office.name) as client:
            backup.load(client, [f"{line}\n".encode() for line in lines])

    def assert_protected(self, key: str) -> None:
        self.network.advance(1)
        self.assertIn("is pushed by the shop", self.printed(f"delete {key}", 3))

    def test_keys_stay_as_ordinary_ones(self) -> None:
        """After the removal, a client can delete what the shop has pushed."""
        self.fill(1)
        self.assert_protected("a:sale:0")
        self.assertIn("a: remove\nThe keys stay", self.printed("link rm a"))
        self.network.advance(1)
        self.printed("delete a:sale:0")
        self.assertEqual([*self.listed()], ["b"])
        self.assertIn("until it is removed", self.printed("link set a --pause", 2))

    def test_many_keys(self) -> None:
        """The command goes on until all keys of the shop are gone, and no others."""
        self.patch(fleet_commands, "DELETING_S", 0)
        self.fill(1000)
        self.assertIn(
            "delete a:sale:*", self.printed("link rm a --delete-keys --dry-run")
        )
        self.assertIn("Deleted 1,000 keys.", self.printed("link rm a --delete-keys"))
        self.assertNotIn("sale", self.printed("ls a:"))
        self.printed("get price:1")

    def test_all_while_shops_are_connected(self) -> None:
        """The command for a test node does not empty the real head office."""
        self.assertIn(
            "a, b; each would need a new file", self.printed("link rm --all", 2)
        )
        self.assertEqual([*self.listed()], ["a", "b"])
        self.assertIn("a, b: remove", self.printed("link rm --all --force"))

    def test_node_with_a_backup(self) -> None:
        """After ``--all``, every key from head office's backup can be deleted."""
        self.fill(2)
        Path(path := self.mktemp()).write_text(self.kvs(self.office, "export").stdout)
        self.office = self.machine(1)
        self.network.advance(80)
        self.kvs(self.office, "import", path)
        self.assert_protected("a:sale:0")
        self.printed("link rm --all")
        self.network.advance(1)
        for key in self.printed("ls").split():
            self.printed(f"delete {key}")
        self.assertEqual(self.printed("ls"), "")
