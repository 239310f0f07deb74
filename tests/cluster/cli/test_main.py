"""The ``kvs`` command, with nodes in memory."""

from __future__ import annotations

import json
import re
from errno import EPIPE
from pathlib import Path
from typing import TypeVar

import click
from click.testing import CliRunner, Result
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from tests.support.client.scripted_node import WRITE, WRITTEN, ScriptedNode
from tests.support.sources import PROJECT
from tests.support.statuses import PEER, STATUS, status_with
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.cli.main import COMMANDS, main
from twisted_kvs.client import Client
from twisted_kvs.core.status import parse_status

_T = TypeVar("_T")


class CommandTests(SynchronousTestCase):
    """Commands that send a request to a node."""

    def setUp(self) -> None:
        self.node = ScriptedNode()
        self.nodes = ""

    def run_kvs(self, *arguments: str, **environ: str) -> Result:
        """Run one command against ``self.node``."""
        world = World()
        # As a node of a release without links.
        older = ScriptedNode().then(
            404, {"result": "error", "msg": "no", "code": "not_found"}
        )
        world.serve(
            "10.0.0.1:8080",
            lambda got: (older if got.path == b"/kvs/links" else self.node).match(got),
        )

        def connect(nodes: str, **options: str | None) -> Client:
            self.nodes, self.options = nodes, options
            return MemoryClient(world, "10.0.0.1:8080", **options)

        return CliRunner().invoke(main, arguments, obj=connect, env=environ)

    def assert_one_line(self, result: Result) -> str:
        """Check that a command failed with one line, and return it."""
        self.assertNotEqual(result.exit_code, 0)
        self.assertEqual(result.stdout, "")
        self.assertEqual(result.stderr.count("\n"), 1, result.stderr)
        return result.stderr

    def test_get(self) -> None:
        """``get`` prints only the value, unchanged."""
        self.node.then(200, WRITTEN | {"value": "grüezi"})
        result = self.run_kvs("get", "k")
        self.assertEqual((result.exit_code, result.stdout), (0, "grüezi\n"))
        self.assertEqual(self.node.asked[0][1], "/kv-store/k")

    def test_get_control_characters(self) -> None:
        """Control characters in a value are printed unchanged."""
        self.node.then(200, WRITTEN | {"value": "\x1b[31mred\x1b[0m"})
        self.assertEqual(self.run_kvs("get", "k").stdout, "\x1b[31mred\x1b[0m\n")

    def test_get_into_a_closed_pipe(self) -> None:
        """A closed pipe ends the command without a message."""

        def gone(*args: object, **kwargs: object) -> None:
            raise BrokenPipeError(EPIPE, "Broken pipe")

        self.patch(click, "echo", gone)
        self.node.then(200, WRITTEN | {"value": "v"})
        result = self.run_kvs("get", "k")
        self.assertEqual((result.exit_code, result.output), (1, ""))

    def test_get_other_values(self) -> None:
        """A value that is not a string is printed as JSON."""
        self.node.then(200, WRITTEN | {"value": {"a": None}})
        self.assertEqual(self.run_kvs("get", "k").stdout, '{"a": null}\n')

    def test_get_json(self) -> None:
        """With ``--json``, all fields of the answer are printed."""
        self.node.then(200, WRITTEN | {"value": "v"}, KVS_Stale="true", ETag='"e"')
        result = self.run_kvs("get", "--json", "k")
        wanted = {
            "key": "k",
            "value": "v",
            "etag": "e",
            "node_id": 2,
            "timestamp": "17.000001",
            "siblings": 1,
            "stale": True,
        }
        self.assertEqual(json.loads(result.stdout), wanted)

    def test_get_bytes(self) -> None:
        """Bytes are printed as they are; JSON has them as base64."""
        for _ in range(2):
            self.node.then(200, WRITTEN | {"value": "/wA="}, KVS_Encoding="base64")
        self.assertEqual(self.run_kvs("get", "k").stdout_bytes, b"\xff\x00")
        shown = json.loads(self.run_kvs("get", "--json", "k").stdout)
        self.assertEqual(shown["base64"], "/wA=")
        self.assertNotIn("value", shown)

    def test_get_stale(self) -> None:
        """For a stale value, there is a warning on standard error."""
        self.node.then(200, WRITTEN | {"value": "v"}, KVS_Stale="true")
        result = self.run_kvs("get", "k")
        self.assertEqual(result.stdout, "v\n")
        self.assertIn("not the newest", result.stderr)

    def test_get_nothing(self) -> None:
        """For a key without a value, the command fails with one line."""
        self.node.then(404, {"result": "error", "msg": "no such key"})
        self.assertIn("'k'", self.assert_one_line(self.run_kvs("get", "k")))

    def test_get_nothing_stale(self) -> None:
        """The warning is also printed if a stale answer has no value."""
        self.node.then(404, {"result": "error", "msg": "no such key"}, KVS_Stale="true")
        result = self.run_kvs("get", "k")
        self.assertEqual(result.exit_code, 5)
        self.assertIn("not the newest", result.stderr)

    def test_put(self) -> None:
        """``put`` prints whether it created or replaced the value."""
        replaced = {"writes": [WRITE | {"status": 200}]}
        self.node.then(200, WRITTEN).then(200, WRITTEN | replaced)
        self.assertEqual(self.run_kvs("put", "k", "v").stdout, "created\n")
        self.assertEqual(self.run_kvs("put", "k", "w").stdout, "replaced\n")
        [write] = self.node.asked[1].fields["writes"]
        self.assertEqual(write, {"key": "k", "value": "w"})

    def test_delete(self) -> None:
        """``delete`` prints its result as a word or as JSON."""
        self.node.then(200, WRITTEN).then(200, WRITTEN)
        result = self.run_kvs("delete", "a/b")
        self.assertEqual((result.exit_code, result.stdout), (0, "deleted\n"))
        [write] = self.node.asked[0].fields["writes"]
        self.assertEqual(write, {"key": "a/b", "deleted": True})
        shown = json.loads(self.run_kvs("delete", "--json", "k").stdout)
        about = {name: WRITTEN[name] for name in ("node_id", "timestamp")}
        self.assertEqual(shown, {"deleted": True, **about})

    def test_delete_nothing(self) -> None:
        """Without a value, ``delete`` fails with the same line as ``get``."""
        self.node.then(404, {"result": "error", "msg": "no such key"})
        self.node.then(200, WRITTEN | {"writes": [{"status": 404}]})
        for command in ("get", "delete"):
            result = self.run_kvs(command, "k", "--node=a:1")
            self.assertEqual(result.exit_code, 1)
            self.assertEqual(self.assert_one_line(result), "Error: no value for 'k'\n")

    def test_no_value_at_the_usual_nodes(self) -> None:
        """If no node was named, the error says which one was asked."""
        self.node.then(404, {"result": "error", "msg": "no such key"})
        result = self.run_kvs("get", "k")
        self.assertEqual(result.exit_code, 1)
        asked = "no value for 'k' at http://10.0.0.1:8080; --node "
        self.assertIn(asked, self.assert_one_line(result))

    def test_payload_file(self) -> None:
        """Commands with the same payload file belong to one session."""
        path = Path(self.mktemp())
        self.node.then(200, WRITTEN | {"causal_payload": "v1.a.b"})
        missing = {"result": "error", "msg": "no"}
        self.node.then(404, missing, KVS_Causal_Payload="v1.c.d")
        self.run_kvs("put", "k", "v", "--payload", str(path))
        self.assertEqual(path.read_text(), "v1.a.b\n")
        self.run_kvs("get", "l", KVS_PAYLOAD_FILE=str(path))
        self.assertEqual(self.node.asked[1].payload, "v1.a.b")
        self.assertEqual(path.read_text(), "v1.c.d\n")
        self.node.then(200, WRITTEN | {"causal_payload": "v1.e.f"})
        self.run_kvs("delete", "k", "--payload", str(path))
        self.assertEqual(self.node.asked[2].payload, "v1.c.d")
        self.assertEqual(path.read_text(), "v1.e.f\n")

    def test_node(self) -> None:
        """The nodes are those of the option, else of the variable, else the default."""
        self.node.then(200, {}).then(200, {}).then(200, {})
        self.run_kvs("status", "--json")
        usual = ",".join(f"127.0.0.1:{port}" for port in range(8080, 8085))
        self.assertEqual(self.nodes, usual)
        self.run_kvs("status", "--json", KVS_NODE="a:1")
        self.assertEqual(self.nodes, "a:1")
        self.run_kvs("status", "--json", "--node", "b:1,c:1", KVS_NODE="a:1")
        self.assertEqual(self.nodes, "b:1,c:1")

    def test_access(self) -> None:
        """``KVS_TOKEN`` and ``KVS_CA`` are used; a 401 names ``KVS_TOKEN``."""
        ca = self.mktemp()
        Path(ca).touch()
        self.node.then(200, {}).then(401, {"result": "error", "msg": "no token"})
        self.run_kvs("status", "--json", KVS_TOKEN="secret", KVS_CA=ca)
        self.assertEqual(self.node.asked[0].headers["authorization"], "Bearer secret")
        self.assertEqual(self.options["ca"], ca)
        refused = self.run_kvs("status")
        self.assertIn("KVS_TOKEN", self.assert_one_line(refused))
        self.assertEqual(refused.exit_code, 3)
        self.assertNotIn("authorization", self.node.asked[1].headers)

    def test_variables_from_files(self) -> None:
        """Quotes and line ends around the value of a variable are ignored."""
        ca, payload = (Path(self.mktemp()).absolute() for _ in range(2))
        ca.touch()
        payload.write_text("v1.a.b\n")
        self.node.then(200, {"causal_payload": "v1.a.b"})
        self.run_kvs(
            *("status", "--json"),
            KVS_NODE='"a:1"',
            KVS_TOKEN="'secret'\r\n",
            KVS_CA=f'"{ca}"',
            KVS_PAYLOAD_FILE=f"{payload} ",
        )
        self.assertEqual((self.nodes, self.options["ca"]), ("a:1", str(ca)))
        self.assertEqual(self.node.asked[0].headers["authorization"], "Bearer secret")
        self.assertEqual(self.node.asked[0].payload, "v1.a.b")

    def test_a_payload_of_another_cluster(self) -> None:
        """The error advises a new file, because the old one may still be needed."""
        path = self.mktemp()
        self.node.then(400, {"result": "error", "msg": "no", "code": "bad_payload"})
        result = self.run_kvs("get", "k", "--payload", path)
        self.assertIn(f"name a new file, not {path}", self.assert_one_line(result))

    def test_status(self) -> None:
        """The status is a table for people, or JSON for scripts."""
        self.node.then(200, STATUS).then(200, STATUS)
        self.assertIn("10.0.0.1:80  replica, serving", self.run_kvs("status").stdout)
        shown = self.run_kvs("status", "--json").stdout
        self.assertEqual(json.loads(shown), STATUS)

    def test_status_of_something_else(self) -> None:
        """If the answer is not a status, the error is one line."""
        for command in ["status"], ["balance"], ["add", "a:1"], ["remove", "a:1"]:
            self.node.then(200, {"result": "hello"})
            line = self.assert_one_line(self.run_kvs(*command))
            self.assertIn("the answer is not a node's status", line)

    def test_errors_are_one_line(self) -> None:
        """Errors have the node's message, on one line."""
        self.node.then(400, {"result": "error", "msg": "key of over\n200 letters"})
        line = self.assert_one_line(self.run_kvs("get", "k"))
        self.assertIn("key of over 200 letters", line)
        self.assert_one_line(self.run_kvs("get", ""))
        self.assert_one_line(self.run_kvs("get", "k", "--payload", "/no/such/place"))

    def test_no_node(self) -> None:
        """The error suggests the demo, or with ``--node``, to start that node."""

        def connect(nodes: str, **options: str | None) -> Client:
            return MemoryClient(World(), "10.0.0.1:8080", **options)

        for option, hint in (("", "or run: kvs demo"), ("--node=b:1", "start it, or")):
            arguments = ["get", "k", *option.split()]
            result = CliRunner().invoke(main, arguments, obj=connect)
            self.assertIn(hint, self.assert_one_line(result))

    def test_negative_number(self) -> None:
        """The error says how to write a value that looks like an option."""
        result = self.run_kvs("get", "-5")
        self.assertIn("put -- before a value such as -5", result.stderr)
        result = self.run_kvs("put", "k", "-5")
        self.assertEqual(result.exit_code, 2)
        self.assertIn("put -- before a value", result.stderr)
        self.node.then(201, WRITTEN)
        self.assertEqual(self.run_kvs("put", "k", "--", "-5").exit_code, 0)

    def test_values_that_are_secret(self) -> None:
        """Errors do not show the value, because they may end up in a log."""
        for value in (
            ("-----BEGIN PRIVATE KEY-----\nsecret=\n",),
            ("--secret",),
            ("-hsecret",),
            ("the", "secret"),
            ("--from-json", "secret"),
            ("--from-json", "--raw", "secret"),
            ("--from-json", "[NaN, 'secret']"),
        ):
            for command in ("put", "resolve"):
                result = self.run_kvs(command, "k", *value)
                self.assertEqual((result.exit_code, result.stdout), (2, ""))
                self.assertNotIn("secret", result.stderr)
                self.assertIn(" put " if len(value) == 1 else "", result.stderr)

    def test_unusable_payload_file(self) -> None:
        """If the payload file cannot be used, nothing is written."""
        path = Path(self.mktemp())
        for file in ("/no/such/place", path):
            result = self.run_kvs("put", "k", "v", "--payload", str(file))
            self.assert_one_line(result)
            path.write_bytes(b"\xff\xfe")
        self.assertEqual(self.node.asked, [])

    def test_a_soak_without_end(self) -> None:
        """``--minutes nan`` is refused, because the simulation would never end."""
        self.assertEqual(self.run_kvs("simulate", "--minutes", "nan").exit_code, 2)

    def test_help(self) -> None:
        """Each command explains itself."""
        for command in ("delete", "demo", "get", "put", "status"):
            result = self.run_kvs(command, "--help")
            self.assertEqual(result.exit_code, 0)
            self.assertIn(command, self.run_kvs("--help").stdout)
        self.assertIn("KVS_NODE", self.run_kvs("get", "--help").stdout)
        self.assertIn("kvs, version", self.run_kvs("--version").stdout)

    def test_manual(self) -> None:
        """The man page has all commands."""
        manual = (PROJECT / "deploy/kvs.1").read_text("utf-8")
        commands = manual.partition(".Sh ENVIRONMENT")[0]
        self.assertEqual(re.findall(r"\bCm (\w+)", commands), [*COMMANDS])


class StatusTableTests(SynchronousTestCase):
    """The table that ``kvs status`` prints."""

    def test_members(self) -> None:
        """Each member has a line with release, role, standing, last contact and lag."""
        lines = [line.split() for line in status_table(status_with()).splitlines()]
        for wanted in (
            "0 10.0.0.1:80 0.10.0 replica serving itself - - -",
            "1 10.0.0.2:80 - dead - unknown - - -",
            "4 10.0.0.3:80 0.10.0 replica serving 0.3 s ago -61.5 s 1.2 s 7 writes",
        ):
            self.assertIn(wanted.split(), lines)

    def test_equal_clocks(self) -> None:
        """A clock difference that is rounded to zero has no minus sign."""
        table = status_table(status_with(peers={PEER: {"clock_ahead_s": -0.01}}))
        self.assertIn("  +0.0 s  ", table)

    def test_a_proxy(self) -> None:
        """A proxy has no standing, because it has no data to catch up with."""
        proxy = {"role": "proxy", "standing": "lagging", "replicas": ["10.0.0.3:80"]}
        table = status_table(status_with(**proxy))
        self.assertTrue(table.startswith("10.0.0.1:80  proxy\n"), table)
        self.assertNotIn("lagging", table)

    def test_knowledge(self) -> None:
        """Each member has one line of writes, however often it has restarted."""
        vector = {f"10.0.0.{1 + n % 50}:80#{n:016x}": 2 for n in range(1000)}
        table = status_table(parse_status(STATUS | {"version_vector": vector}))
        self.assertEqual(
            table.rpartition("\n\n")[2].splitlines(),
            [
                "WRITES KNOWN  MADE AT",
                *[f"40            10.0.0.{n}:80" for n in (1, 2, 3)],
                "1880          (former members)",
            ],
        )
        self.assertIn("versions: 12, size: 2.5 MiB", table)

    def test_troubles(self) -> None:
        """The table has a message for each problem of a node."""
        troubles = {
            "disk_full": (True, "DISK IS FULL"),
            "hash_mismatches": (2, "2 TIMES"),
            "removed": (True, "removed from the view"),
            "unfolded": (5, "5 versions"),
            "protocol": (
                {"speaks": 4, "held_back_by": ["10.0.0.2:80"]},
                "version 4 is not used yet: update, start or remove 10.0.0.2:80",
            ),
            "compaction": (
                {"blocked_s": {"10.0.0.2:80": 75.0}},
                "blocked by 10.0.0.2:80, which has not reported for 75 s",
            ),
        }
        missing = {"missing": {"10.0.0.2:80#0001": 7}}
        self.assertIn(
            "writes of 10.0.0.2:80#0001 up to 7 are missing",
            status_table(status_with(compaction=missing)),
        )
        for field, (value, words) in troubles.items():
            self.assertIn(words, status_table(status_with(**{field: value})))
            self.assertNotIn(words, status_table(status_with()))
