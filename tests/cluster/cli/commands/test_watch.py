"""``kvs watch``, with nodes in memory."""

from __future__ import annotations

import json
import os
from functools import partial

from click.testing import CliRunner, Result
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.feed_nodes import Feeds
from tests.support.client.memory import PORT, MemoryClient, World
from twisted_kvs.cli.commands.watch import is_abandoned
from twisted_kvs.cli.main import main
from twisted_kvs.client import backup
from twisted_kvs.client.protocol.sequences import ElementPages
from twisted_kvs.core.errors import BadRequest, Unanswered

NODE = f"10.0.0.21:{PORT}"


class WatchTests(SynchronousTestCase):
    """The command prints a line for each change, until Ctrl-C."""

    def setUp(self) -> None:
        self.world = World()
        self.feeds = Feeds(self.world)
        self.world.serve(NODE, self.feeds.match)

    def watch(self, *arguments: str) -> Result:
        """Run the command until Ctrl-C after 5 s."""

        def interrupt() -> None:
            raise KeyboardInterrupt

        self.world.callLater(5, interrupt)
        given = ["watch", *arguments, "--node", NODE]
        return CliRunner().invoke(main, given, obj=partial(MemoryClient, self.world))

    def test_changes(self) -> None:
        """The content comes first, then each change; Ctrl-C is no error."""
        self.feeds.write(("cart/7", {"milk": 2}), ("cart/8", "deleted\n"), ("x", 1))
        self.world.callLater(1, self.feeds.write, ("cart/7", None), ("cart/9", 5))
        result = self.watch("cart/")
        self.assertEqual((result.exit_code, result.stderr), (0, ""))
        self.assertEqual(
            result.stdout,
            'cart/7 = {"milk": 2}\ncart/8 = "deleted\\n"\ncart/7 deleted\ncart/9 = 5\n',
        )

    def test_since(self) -> None:
        """``--since`` continues at a checkpoint, or sends all keys if it is too old."""
        self.feeds.write(("a", 1))
        lines = [json.loads(line) for line in self.watch("--json").stdout.splitlines()]
        self.assertEqual(
            [line["type"] for line in lines], ["reset", "key", "checkpoint"]
        )
        self.assertEqual((lines[1]["key"], lines[1]["value"]), ("a", 1))
        self.feeds.write(("b", 2))
        result = self.watch("--since", lines[-1]["checkpoint"])
        self.assertEqual((result.stdout, result.stderr), ("b = 2\n", ""))
        self.feeds.horizon = 2
        result = self.watch("--since", lines[-1]["checkpoint"])
        self.assertEqual(result.stdout, "a = 1\nb = 2\n")
        self.assertIn("all keys again", result.stderr)
        self.assertEqual(result.exit_code, 5)

    def test_errors(self) -> None:
        """A bad checkpoint ends with status 2, and a missing node with status 3."""
        self.assertEqual(self.watch("--since", "v1.payload").exit_code, 2)
        self.world.stop(NODE.partition(":")[0], PORT)
        result = self.watch()
        self.assertEqual(result.exit_code, 3)
        self.assertIn("--node", result.stderr)

    def test_a_closed_pipe(self) -> None:
        """The command notices a closed pipe, also while nothing changes."""
        reader, writer = os.pipe()
        with os.fdopen(writer, "w") as output:
            self.assertFalse(is_abandoned(output))
            os.close(reader)
            self.assertTrue(is_abandoned(output))


class PipeTests(SynchronousTestCase):
    """What the command prints for ``kvs import``."""

    def setUp(self) -> None:
        self.world = World()
        self.world.start(1)
        self.kvs = MemoryClient(self.world, self.world.names)
        self.addCleanup(self.kvs.close)

    def watch(self, option: str) -> bytes:
        """Return what the command prints until Ctrl-C."""

        def interrupt() -> None:
            raise KeyboardInterrupt

        self.world.callLater(5, interrupt)
        given = ["watch", option, "--node", self.world.names[0]]
        result = CliRunner().invoke(main, given, obj=partial(MemoryClient, self.world))
        self.assertEqual((result.exit_code, result.stderr), (0, ""))
        return result.stdout_bytes

    def test_nothing_is_dropped(self) -> None:
        """Last ids and the text of JSON arrive, and with ``--all`` consumer groups."""
        self.kvs.put("j", {"a": [1, 2]})
        self.kvs.run(["XADD", "s", 1, "f", "v"], ["XSETID", "s", 9])
        reads = ["XINFO", "STREAM", "s", "FULL"], ["GET", "j"]
        for option in "--json", "--all":
            before = self.kvs.run(*reads)
            backup.load(self.kvs, [self.watch(option)])
            self.assertEqual(self.kvs.run(*reads), before)
            self.kvs.run(["XGROUP", "CREATE", "s", option, 0])
            self.kvs.run(["XREADGROUP", "GROUP", option, "ann", "STREAMS", "s", ">"])

    def test_stream_with_groups(self) -> None:
        """``--json`` prints one line, which an import refuses."""
        self.kvs.run(["XADD", "s", 1, "f", "v"], ["XGROUP", "CREATE", "s", "g", 0])
        lines = self.watch("--json")
        [line] = [x for x in map(json.loads, lines.splitlines()) if x["type"] == "key"]
        self.assertEqual((len(line["value"]), line["length"]), (1, 1))
        error = self.assertRaises(BadRequest, backup.load, self.kvs, [lines])
        self.assertIn("--all", str(error))

    def test_long_list(self) -> None:
        """``--json`` prints its length; ``--all`` its elements, despite a failure."""
        self.kvs.run(["RPUSH", "q", *range(1500)])
        self.assertEqual(
            json.loads(self.watch("--json").splitlines()[1])["length"], 1500
        )
        real, calls = ElementPages.next, iter(range(9))

        def fail_once(pages: ElementPages, patience_s: float = 0) -> object:
            if next(calls) == 1:
                raise Unanswered("lost")
            return real(pages, patience_s)

        self.patch(ElementPages, "next", fail_once)
        lines = self.watch("--all")
        self.kvs.delete("q")
        backup.load(self.kvs, [lines])
        self.assertEqual(self.kvs.get("q"), [*map(str, range(1500))])
