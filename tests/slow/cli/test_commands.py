"""The commands for a cluster, with real nodes in memory."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from typing import Any

from click.testing import CliRunner, Result
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from tests.support.sources import PROJECT
from tests.support.web.fakes import match_of
from twisted_kvs.cli.commands.conflicts import explain
from twisted_kvs.cli.main import COMMANDS, main
from twisted_kvs.client import Client
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.messages.losses import Losses
from twisted_kvs.core.queries import listing
from twisted_kvs.operators.conflicts import Conflicts
from twisted_kvs.runtime import clock
from twisted_kvs.web.api import Answer
from twisted_kvs.web.messages.bodies import to_json


class _WithNodes(SynchronousTestCase):
    def setUp(self) -> None:
        self.world = World()
        self.world.start()
        self.names = self.world.names

    def kvs(
        self, *arguments: str, status: int = 0, node: int = 0, text: str | bytes = ""
    ) -> Result:
        """Run a command with one of the nodes; check its exit status."""

        def connect(nodes: str, **options: str | None) -> Client:
            return MemoryClient(self.world, nodes, **options)

        given = [*arguments, "--node", self.names[node]]
        result = CliRunner().invoke(main, given, obj=connect, input=text)
        self.assertEqual(result.exit_code, status, result.output)
        if status not in (0, 5):
            self.assertEqual(result.stdout, "")
            self.assertEqual(result.stderr.count("\n"), 1, result.stderr)
        return result

    def settle(self) -> None:
        """Wait until all nodes have the same writes."""
        self.world.wait(lambda: False, 5.0)


class DatabaseTests(_WithNodes):
    """``--db``."""

    def test_any_names(self) -> None:
        """A name that ``ls`` prints can be typed again, in this database only."""
        names = ["", r"\x00\x0a", r"App\Models", r"\x5cx41", r"a/ä\xff", "k" * 4096]
        for db in (("--db", "0"), ("--db", "3")):
            for name in names:
                self.assertEqual(self.kvs("put", *db, name, db[1]).stdout, "created\n")
                for command in (["get"], ["run", "get"]):
                    self.assertEqual(self.kvs(*command, *db, name).stdout, f"{db[1]}\n")
                self.assertIn("no concurrent", self.kvs("why", *db, name).stdout)
            listed = self.kvs("ls", *db, "--recursive").stdout
            self.assertCountEqual(listed.splitlines(), names)
        self.assertEqual(self.kvs("ls").stdout, "App\\Models\n\\x41\n")
        found = json.loads(self.kvs("get", *db, "--json", names[4]).stdout)
        self.assertEqual((found["db"], found["key_base64"]), (3, "YS/DpP8="))
        self.kvs("delete", *db, "--recursive", "a/")
        self.kvs("delete", *db, "")
        for name in ("", names[4]):
            self.kvs("get", *db, name, status=1)
            self.kvs("get", "--db", "0", name)

    def test_values_that_merge(self) -> None:
        """Their commands take it, too."""
        self.assertEqual(self.kvs("incr", "--db", "1", r"\xff").stdout, "1\n")
        self.kvs("members", "--db", "1", r"\xfe", "--add", "a")
        listed = self.kvs("ls", "--db", "1", "--kinds").stdout
        self.assertEqual(listed, "\\xfe (set)\n\\xff (counter)\n")

    def test_client(self) -> None:
        """In Python a name is bytes, or a text with surrogates."""
        client = MemoryClient(self.world, self.names[0], db=2)
        client.put(b"\xff", 1)
        self.assertEqual(list(client.items()), [("\udcff", 1)])
        self.assertEqual(client.get_many([b"\xff", b""]), {b"\xff": 1})
        self.assertEqual(list(next(iter(client.watch(b"\xff"))).keys), ["\udcff"])


class IncompleteTests(_WithNodes):
    """A result that may lack something is printed, and ends with status 5."""

    def test_lagging_node(self) -> None:
        """Reads fail.  A write does not, because a script might repeat it."""
        for words in "put a/1 x", "members s --add m", "field h f v":
            self.kvs(*words.split())
        # ``patch`` would leave the inherited property behind in the subclass.
        self.addCleanup(delattr, Client, "stale")
        self.patch(Client, "stale", True)
        for words, printed in (
            ("get a/1", "x\n"),
            ("get none", ""),
            ("ls a/", "a/1\n"),
            ("members s", "m\n"),
            ("field h f", "v\n"),
            ("run get a/1", "x\n"),
            ("resolve a/1 y", "replaced 1 version\n"),
            ("delete --recursive a/", "deleted 1 key\n"),
        ):
            result = self.kvs(*words.split(), status=5)
            self.assertEqual(result.stdout, printed)
            self.assertIn("the node lags", result.stderr)
        self.kvs("why", "s", status=5)
        for words in "put b x", "incr n", "run incr n", "field h f w":
            self.assertIn("the node lags", self.kvs(*words.split()).stderr)

    def test_status_without_links(self) -> None:
        ask: Any = Client.ask

        def failing(client: Client, method: str, path: str) -> object:
            if path == "/kvs/links":
                raise Unanswered("no answer")
            return ask(client, method, path)

        self.patch(Client, "ask", failing)
        result = self.kvs("status", status=5)
        self.assertIn(self.names[0], result.stdout)
        self.assertIn("links has failed", result.stderr)


class MergingTests(_WithNodes):
    """Counters, sets and hashes."""

    def test_commands(self) -> None:
        """Each prints its result alone; reads name the kind."""
        for command, printed in (
            ("incr n", "1"),
            ("incr n -3 --ttl 100", "-2"),
            ("incr n 0.5", "-1.5"),
            ("incr big 9007199254740993", "9007199254740993"),
            ("members s --add b --add a --remove c", "removed 0, added 2"),
            ("members s", "a\nb"),
            ("field h f v", "created"),
            ("field h f", "v"),
            ("field h f --delete", "deleted"),
            ("incr h 2 --field n", "2"),
            ("get h", '{"n": "2"}'),
            ("run zadd z -inf m", "1"),
            ("run zrange z 0 -1 withscores --json", '["m", "-inf"]'),
            ("ls --kinds", "big (counter)\nh (hash)\nn (counter)\ns (set)\nz (zset)"),
        ):
            self.assertEqual(self.kvs(*command.split()).stdout, f"{printed}\n")
        self.assertIn("a hash", self.kvs("get", "h").stderr)
        self.assertEqual(
            json.loads(self.kvs("get", "--json", "z").stdout)["kind"], "zset"
        )

    def test_errors(self) -> None:
        """No value is status 1, a wrong kind or number status 2."""
        self.kvs("incr", "n")
        for command in ("members s", "field h f", "field h f --delete", "run get k"):
            self.kvs(*command.split(), status=1)
        for command in ("members n", "incr n nan", "run swapdb l a", "resolve n 1"):
            self.kvs(*command.split(), status=2)

    def test_bytes(self) -> None:
        """They are printed as they are, and in JSON as the API has them."""
        self.kvs("field", "h", "f", os.fsdecode(b"\xff"))
        self.assertEqual(self.kvs("field", "h", "f").stdout_bytes, b"\xff\n")
        state = json.loads(self.kvs("get", "--json", "h").stdout)
        self.assertEqual(
            (state["kind"], state["value"]), ("hash+base64", {"Zg==": "/w=="})
        )

    def test_why(self) -> None:
        """No version is said to have won if they are joined."""
        sides = [
            {"kind": "counter", "value": n, "node_id": n, "shown": True} for n in (2, 3)
        ]
        merged = {"kind": "counter", "value": 5}
        answer = {
            "decided_by": "merge",
            "etag": "x",
            "merged": merged,
            "versions": sides,
        }
        self.assertEqual(
            explain(answer).splitlines(),
            [
                "counter 5: merged from 2 concurrent versions",
                "  counter 2 (node 2)",
                "  counter 3 (node 3)",
            ],
        )


class KeyTests(_WithNodes):
    """Reading and writing keys."""

    def test_standard_input(self) -> None:
        """A value from standard input is stored and printed unchanged."""
        self.kvs("put", "text", "-", text="grüezi\n")
        self.assertEqual(self.kvs("get", "--raw", "text").stdout, "grüezi\n")
        self.kvs("put", "--raw", "photo", "-", text=b"\xff\x00\n")
        self.assertEqual(self.kvs("get", "photo").stdout_bytes, b"\xff\x00\n")
        refused = self.kvs("put", "photo", "-", text=b"\xff", status=2)
        self.assertIn("--raw", refused.stderr)

    def test_json(self) -> None:
        """JSON is stored and printed as it was written."""
        for value in ("5", "null", "1e400", '{"a": [1.50, "\u00e9"]}', "9" * 5000):
            self.kvs("put", "--from-json", "k", value)
            self.assertEqual(self.kvs("get", "k").stdout, f"{value}\n")
            self.kvs("put", "--from-json", "k", "-", text=f"\ufeff{value}\r\n")
            self.assertEqual(self.kvs("get", "k").stdout, f"{value}\n")
        self.kvs("resolve", "--from-json", "k", '"text"')
        self.assertEqual(self.kvs("get", "k").stdout, "text\n")
        self.kvs("put", "--from-json", "k", "hello", status=2)

    def test_conditions(self) -> None:
        """A write with a condition that does not hold ends with status 4."""
        self.kvs("put", "--new", "k", "1")
        self.kvs("put", "--new", "k", "2", status=4)
        etag = json.loads(self.kvs("get", "--json", "k").stdout)["etag"]
        self.kvs("put", "--if-etag", etag, "k", "3")
        self.kvs("put", "--if-etag", etag, "k", "4", status=4)
        self.assertEqual(self.kvs("get", "k").stdout, "3\n")

    def test_acks(self) -> None:
        """A write waits for replicas, and fails if there are not enough."""
        self.assertEqual(self.kvs("put", "--acks", "3", "k", "1").stderr, "")
        result = self.kvs("put", "--acks", "4", "k", "2", status=5)
        self.assertIn("on disk at 3 of 4 replicas", result.stderr)

    def test_list(self) -> None:
        """A list shows one level of folders, or all keys."""
        for key in ("cart/7", "cart/old/5", "cart/old/6", "cart.txt"):
            self.kvs("put", key, "milk")
        self.assertEqual(self.kvs("ls").stdout, "cart.txt\ncart/\n")
        self.assertEqual(self.kvs("ls", "cart/").stdout, "cart/7\ncart/old/\n")
        everything = self.kvs("ls", "--recursive", "cart/").stdout.split()
        self.assertEqual(everything, ["cart/7", "cart/old/5", "cart/old/6"])
        [state] = json.loads(self.kvs("ls", "--json", "cart/").stdout)["keys"]
        self.assertEqual(state["key"], "cart/7")

    def test_long_list(self) -> None:
        """Lists and recursive deletes include all pages."""
        with MemoryClient(self.world, self.names[0]) as client:
            for part in range(3):
                with client.batch() as batch:
                    for n in range(450):
                        batch.put(f"{part}/{n:03}", n)
        self.assertEqual(len(self.kvs("ls", "--recursive").stdout.split()), 1350)
        result = self.kvs("delete", "--recursive", "0/")
        self.assertEqual(result.stdout, "deleted 450 keys\n")
        self.assertEqual(self.kvs("ls").stdout, "1/\n2/\n")
        self.kvs("delete", "--recursive", "0/", status=1)
        self.kvs("delete", "--recursive", "", status=2)

    def test_exit_statuses(self) -> None:
        """The status is 1 without a value, 2 for bad input, and 3 without a node."""
        for command in ("get", "why", "delete"):
            self.kvs(command, "nothing", status=1)
        self.kvs("resolve", "unknown", "v", status=1)
        self.kvs("get", "k" * 201, status=2)
        self.world.kill(self.names[0])
        self.assertIn("start it, or name", self.kvs("get", "k", status=3).stderr)


class ConflictTests(_WithNodes):
    """Concurrent writes: one is shown, and the operator learns why."""

    def setUp(self) -> None:
        """Write at both sides of a partition."""
        super().setUp()
        self.kvs("put", "quiet", "1")
        self.settle()
        first, *others = [Name(name) for name in self.names]
        self.world.cluster.network.partition([first], others)
        self.dot = json.loads(self.kvs("put", "--json", "k", "left").stdout)["dot"]
        self.world.wait(lambda: False, 0.5)
        self.kvs("put", "k", "right", node=1)
        self.world.cluster.network.heal()
        self.settle()

    def test_why(self) -> None:
        """``why`` names the winner and the reason, and what became of a given write."""
        result = self.kvs("why", "k")
        self.assertRegex(
            result.stdout,
            r'^"right" won over "left": written 0\.\d\d s later \(node 1, node 0\); '
            r"neither knew of the other\n"
            r"lost: write of .* UTC at 10.0.0.21:8080, to a concurrent write at "
            r"10.0.0.22:8080\n$",
        )
        self.assertIn("kvs resolve", result.stderr)
        fate = self.kvs("why", "k", self.dot).stdout.splitlines()[1]
        self.assertIn("lost to a concurrent write; on the disks of nodes 0, 1, 2", fate)
        answer = json.loads(self.kvs("why", "--json", "k").stdout)
        self.assertEqual(answer["decided_by"], "timestamp")

    def test_resolve(self) -> None:
        """After a conflict is resolved there is one version, on all nodes."""
        self.assertEqual(self.kvs("ls", "--conflicts").stdout, "k\n")
        self.assertEqual(
            self.kvs("resolve", "k", "both").stdout, "replaced 2 versions\n"
        )
        self.settle()
        for node in range(4):
            self.assertEqual(self.kvs("ls", "--conflicts", node=node).stdout, "")
            self.assertRegex(
                self.kvs("why", "k", node=node).stdout,
                r'^"both": written .* UTC \(node 0\); no concurrent write\nlost: ',
            )
        listed = self.kvs("ls", "--conflicts", "--json")
        self.assertEqual(
            [one["key"] for one in json.loads(listed.stdout)["lost"]], ["k"]
        )
        self.assertIn("1 more that were written again", listed.stderr)
        self.assertIn("replaced it", self.kvs("why", "k", self.dot).stdout)
        self.kvs("delete", "k")
        self.assertRegex(self.kvs("why", "k").stdout, "^deleted .* UTC")

    def test_merged_values_are_no_conflicts(self) -> None:
        """``ls --conflicts`` lists a counter only if a version of it has lost."""
        first, *others = [Name(name) for name in self.names]
        db = "--db", "3"
        self.world.cluster.network.partition([first], others)
        self.world.wait(lambda: False, 5.0)
        self.kvs("members", *db, r"mixed\xff", "--add", "a")
        for node in (0, 1):
            self.kvs("incr", *db, "hits", node=node)
        self.kvs("incr", *db, r"mixed\xff", node=1)
        self.kvs("put", *db, "early", "text")
        self.kvs("incr", *db, "late")
        self.kvs("incr", *db, "early", node=1)
        self.kvs("put", *db, "late", "text", node=1)
        self.world.cluster.network.heal()
        self.settle()
        self.assertIn("merged from 2", self.kvs("why", *db, "hits").stdout)
        listed = self.kvs("ls", *db, "--conflicts").stdout.split()
        self.assertCountEqual(listed, ["early", "late", r"mixed\xff"])

    def test_keys_that_the_list_lacks(self) -> None:
        """They take no request each, and a page examines only a few of them."""
        first, *others = [Name(name) for name in self.names]
        self.world.cluster.network.partition([first], others)
        self.world.wait(lambda: False, 5.0)
        keys = [f"many{number:02}" for number in range(20)]
        for node in (0, 1):
            pairs = [word for key in keys for word in (key, f"text{node}")]
            self.kvs("run", "mset", *pairs, node=node)
            self.kvs("incr", "merged", node=node)
        self.world.cluster.network.heal()
        self.settle()
        self.patch(Conflicts, "answer", lambda *_: Losses([], dropped_ts=1))
        self.patch(listing, "CONTESTED_MAX", 10)
        paths: list[str] = []
        ask: Any = Client.ask

        def recorded(client: Client, method: str, path: str) -> object:
            paths.append(path.partition("?")[0])
            return ask(client, method, path)

        self.patch(Client, "ask", recorded)
        for node, options in (0, []), (3, ["--kinds"]):
            paths.clear()
            listed = self.kvs("ls", "--conflicts", *options, node=node, status=5)
            self.assertEqual(listed.stdout.split(), ["k", *keys])
            self.assertEqual(paths, ["/kvs/conflicts", *["/v1/keys"] * 3])

    def test_field_and_delete(self) -> None:
        """They stay listed when their siblings are gone, at each node."""
        first, *others = [Name(name) for name in self.names]
        self.world.cluster.network.partition([first], others)
        self.world.wait(lambda: False, 5.0)
        self.kvs("put", "quiet", "edited")
        for node in (0, 1):
            self.kvs("run", "hset", "customer", "phone", f"secret{node}", node=node)
        self.kvs("delete", "quiet", node=1)
        self.world.cluster.network.heal()
        self.settle()
        self.kvs("run", "hset", "customer", "name", "Ada")
        self.world.wait(lambda: False, 15.0)
        for node in (0, 3):
            listed = self.kvs("ls", "--conflicts", node=node)
            self.assertEqual(
                (listed.stdout, listed.stderr), ("customer\nk\nquiet\n", "")
            )
        self.assertNotIn("secret", self.kvs("ls", "--conflicts", "--json").stdout)
        self.assertIn('lost: field "phone" of', self.kvs("why", "customer").stdout)
        refused = self.kvs("why", "quiet", status=1)
        self.assertRegex(refused.stderr, "no value .* lost: .* to a concurrent delete")

    def test_other_versions(self) -> None:
        """Deletes, bytes, long values and equal timestamps are explained, too."""
        about = {"timestamp": "17.000001", "node_id": 2}
        text = explain(
            {
                "versions": [
                    {**about, "deleted": True},
                    {**about, "base64": "/w==", "content_type": "image/png"},
                    {**about, "value": "x" * 1000, "timestamp": "17.000000"},
                ]
            }
        )
        same, later = text.splitlines()
        self.assertIn("the delete won over a value of type image/png", same)
        self.assertIn("at the same time, by the node with the higher address", same)
        self.assertIn("xxx...: written 0.001 ms later", later)
        self.assertLess(len(later), 200)


class MemberTests(_WithNodes):
    """Adding and removing nodes."""

    def test_add_and_remove(self) -> None:
        """A node that runs can be added, and any can be removed."""
        node = self.world.cluster.nodes[Name(self.names[0])]
        # The commands read the status, to learn whether there are groups.
        self.world.serve(
            self.names[0],
            match_of(
                node, status=lambda _: Answer(200, to_json(node.reports.status()))
            ),
        )
        self.patch(clock, "seconds", self.world.cluster.clock.seconds)
        self.patch(time, "sleep", self.world.cluster.advance)
        new = Name("10.0.0.30:8080")
        self.world.cluster.start_alone(new)
        self.world.cluster.advance(1)
        added = self.kvs("add", new).stdout
        self.assertEqual(added, f"added {new} as node 4; 5 nodes are alive\n")
        removed = self.kvs("remove", new).stdout
        self.assertEqual(removed, f"removed {new}; 4 nodes are alive\n")
        answer = json.loads(self.kvs("remove", "--json", new).stdout)
        self.assertEqual(answer["number_of_nodes"], 4)
        self.kvs("add", "nowhere", status=2)


class StartTests(SynchronousTestCase):
    """Commands start fast, and shells complete them."""

    def test_imports(self) -> None:
        """Commands for a node import neither Twisted nor other slow modules."""
        slow = {"asyncio", "importlib.metadata", "msgspec", "pathlib", "ssl", "twisted"}
        modules = {
            f"twisted_kvs.cli.commands.{COMMANDS[name]}"
            for name in ("get", "ls", "why")
        }
        code = f"import sys, {', '.join(modules)}; print({slow} & set(sys.modules))"
        command = [sys.executable, "-c", f"import twisted_kvs.cli.main; {code}"]
        printed = subprocess.run(
            command, cwd=PROJECT, capture_output=True, check=True, text=True
        )
        self.assertEqual(printed.stdout, "set()\n")

    def test_completion(self) -> None:
        """Each shell gets a script, which completes the names of commands."""
        for shell in ("bash", "zsh", "fish"):
            result = self.complete(f"{shell}_source")
            self.assertIn("_KVS_COMPLETE", result.stdout)
        result = self.complete("bash_complete", COMP_WORDS="kvs re", COMP_CWORD="1")
        self.assertEqual(
            result.stdout, "plain,resolve\nplain,remove\nplain,revoke\nplain,rescue\n"
        )

    def complete(self, instruction: str, **environ: str) -> Result:
        """Request a completion as a shell does."""
        environ["_KVS_COMPLETE"] = instruction
        return CliRunner().invoke(main, [], prog_name="kvs", env=environ)
