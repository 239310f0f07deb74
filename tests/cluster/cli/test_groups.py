"""The commands for keys and the status, with machines that have groups."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

from twisted.internet.protocol import ProcessProtocol
from twisted.trial.unittest import SynchronousTestCase

from tests.support.cli.machines import CommandsCase
from tests.support.groups.machines import key_in
from tests.support.transfer.foreign_exports import EXPORTS
from twisted_kvs.cli.demo.children import NodePlan, spawn_with

KEYS = sorted(key_in(group, 4, "a/") for group in range(4))


class KeyTests(CommandsCase):
    """Keys of all groups."""

    def setUp(self) -> None:
        super().setUp()
        self.at = self.machine(4)
        for key in *KEYS, "b":
            self.kvs(self.at, "put", key, key)

    def test_single_keys(self) -> None:
        """Each command finds the group of its key."""
        for key in KEYS:
            dot = json.loads(self.kvs(self.at, "put", "--json", key, "v").stdout)["dot"]
            for command, printed in (
                (f"why {key} {dot}", "reads return it"),
                (f"resolve {key} w", "replaced 1 version"),
                (f"get {key}", "w"),
                (f"delete {key}", "deleted"),
                (f"incr {key} 2", "2"),
                (f"members {{{key}}}s --add a --remove b", "removed 0, added 1"),
                (f"field {{{key}}}h f v", "created"),
                (f"run get {key}", "2"),
            ):
                self.assertIn(printed, self.kvs(self.at, *command.split()).stdout)

    def test_list(self) -> None:
        """``ls`` sorts the keys of all groups, and shows each folder once."""
        self.assertEqual(self.kvs(self.at, "ls").stdout, "a/\nb\n")
        self.assertEqual(self.kvs(self.at, "ls", "a/").stdout.split(), KEYS)

    def test_delete_a_folder(self) -> None:
        """``delete --recursive`` deletes keys of any slot, in the chosen database."""
        for name in r"a/\xff", "a/1":
            self.kvs(self.at, "put", "--db", "3", name, "v")
        for db, count, left in ((), 4, "b\n"), (("--db", "3"), 2, ""):
            deleted = self.kvs(self.at, "delete", *db, "--recursive", "a/").stdout
            self.assertEqual(deleted, f"deleted {count} keys\n")
            self.assertEqual(self.kvs(self.at, "ls", *db).stdout, left)

    def test_backups(self) -> None:
        """A backup and its increment restore into any number of groups."""
        full, changes = Path(self.mktemp()), Path(self.mktemp())
        full.write_text(self.kvs(self.at, "export", "a/").stdout)
        self.kvs(self.at, "delete", KEYS[0])
        self.kvs(self.at, "put", "a/new", "v")
        changes.write_text(
            self.kvs(self.at, "export", "a/", "--since", str(full)).stdout
        )
        for groups in 1, 2:
            other = self.machine(groups)
            self.kvs(other, "import", str(full), str(changes))
            listed = self.kvs(other, "ls", "--recursive").stdout
            self.assertEqual(listed.split(), [*KEYS[1:], "a/new"])

    def test_other_stores(self) -> None:
        """Keys move from another store, and to Redis."""
        consul = str(EXPORTS / "consul.json")
        plain, split = self.machine(1), self.machine(4)
        exported = []
        for machine in plain, split:
            self.kvs(machine, "import", consul, status=5)  # It has flags.
            printed = self.kvs(machine, "export", "--format", "resp").stdout_bytes
            exported.append(sorted(printed.splitlines()))
        self.assertIn(b"SET", exported[0])
        self.assertEqual(exported[1], exported[0])


class StatusTests(CommandsCase):
    """``kvs status``."""

    def test_a_machine(self) -> None:
        """``status`` shows what each member holds, and a row for each group."""
        first, second, _ = self.cluster(3, 2, k=2)
        first.put(key_in(1, 2))
        printed = self.kvs(second, "status").stdout
        lines = [" ".join(line.split()) for line in printed.splitlines()]
        self.assertEqual(
            lines[:2],
            [f"{second.name} replica of 1/2, serving", "2 groups, K=2"],
        )
        self.assertRegex(lines[5], rf"^0 {first.name} \S+ replica of 2/2 serving")
        self.assertRegex(lines[-2], r"^0 replica 0 .* 0, 1 [01]$")
        self.assertRegex(lines[-1], r"^1 proxy 0 .* 2, 0 [02]$")

    def test_one_group(self) -> None:
        """``status --group`` shows one group in the form that it has for a node."""
        printed = self.kvs(self.machine(2), "status", "--group", "1").stdout
        self.assertIn("replica in group 1 of 2, serving\n1 of 3 replicas", printed)

    def test_another_number_of_groups(self) -> None:
        """A member that has one is named."""
        view = "10.0.0.1:7000,10.0.0.2:7000"
        machines = [self.machine(groups, VIEW=view, K="2") for groups in (1, 2)]
        self.network.advance(8)
        for machine, other in machines, machines[::-1]:
            printed = self.kvs(machine, "status").stdout
            self.assertIn(f"{other.name} HAS ANOTHER NUMBER OF GROUPS", printed)
        self.assertIn("KVS_GROUPS=1", self.kvs(machines[1], "balance", status=3).stderr)


class DemoTests(SynchronousTestCase):
    """``kvs demo``."""

    def test_its_nodes_have_one_group(self) -> None:
        """
        The demo's nodes do not inherit ``KVS_GROUPS``, as their ports are adjacent.
        """
        environments: list[object] = []
        reactor = SimpleNamespace(
            spawnProcess=lambda *_, env, childFDs: environments.append(env)
        )
        node = NodePlan(
            number=0,
            name="a:1",
            port=1,
            redis_port=2,
            settings={},
            log=Path(self.mktemp()),
        )
        spawn = spawn_with(reactor, {"KVS_GROUPS": "4", "KVS_LOG_LEVEL": "debug"})
        spawn(ProcessProtocol(), node)
        self.assertEqual(environments, [{"KVS_LOG_LEVEL": "debug"}])
