"""``kvs add``, ``remove`` and ``balance`` move the replicas of groups (G9)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from tests.support.cli.machines import CommandsCase, die_with_a_write, stop_deltas
from tests.support.client.memory import MemoryClient
from tests.support.groups.machines import PORT, Machine, key_in
from twisted_kvs.cli.admin import balancer
from twisted_kvs.replication.own_standing import OwnStanding

GROUPS = 4
KEYS = [key_in(group, GROUPS) for group in range(GROUPS)]


def groups_of(machine: Machine) -> Any:
    """Return the status of each group of a machine."""
    return machine.ask("GET", "/kvs/status").fields["groups"]


def held_by(*machines: Machine) -> list[int]:
    """Return how many groups each machine serves, with their key."""
    held = "replica", "serving", 1
    return [
        sum((one["role"], one["standing"], one["versions"]) == held for one in groups)
        for groups in map(groups_of, machines)
    ]


class _WithKeys(CommandsCase):
    def start(self, size: int, k: int) -> list[Machine]:
        """Start machines with one key in each group."""
        machines = self.cluster(size, GROUPS, k)
        for key in KEYS:
            machines[0].put(key)
        self.network.advance(0.5)
        return machines

    def before_each_change(self, act: Callable[[str], None]) -> None:
        """Let commands call this with the path of each ``update_view``."""

        class Watched(MemoryClient):
            def ask(self, method: str, path: str, fields: Any = None) -> Any:
                if method == "PUT":
                    act(path)
                return super().ask(method, path, fields)

        self.client_type = Watched


class MoveTests(_WithKeys):
    """All members answer."""

    def test_add_and_remove(self) -> None:
        """Both commands show each move, and end when the new replicas have the data."""
        first, second = self.start(2, k=1)
        new = self.machine(GROUPS)
        added = self.kvs(first, "add", new.name)
        self.assertEqual(
            added.stderr, f"kvs: move 1 of 1: group 0 from {first.name} to {new.name}\n"
        )
        self.assertEqual(
            added.stdout,
            f"added {new.name} as node 2; 3 nodes are alive\n"
            "moved 1 replica; each machine holds 1 or 2 of 4 groups\n",
        )
        self.assertEqual(held_by(first, second, new), [1, 2, 1])
        removed = json.loads(self.kvs(second, "remove", "--json", second.name).stdout)
        self.assertEqual(removed["held"], {first.name: 2, new.name: 2})
        second.stop()
        self.assertEqual(held_by(first, new), [2, 2])
        self.assertEqual(groups_of(first)[0]["view"], [new.name, first.name])

    def test_removal_outlasts_the_calls_between_groups(self) -> None:
        """``update_view`` answers when each group has a second copy, however late."""
        old, new = self.start(2, k=1)
        resume = stop_deltas(self)
        self.network.callLater(15, resume)
        began, path = self.network.seconds(), "/kv-store/update_view?type=remove"
        self.assertEqual(new.ask("PUT", path, {"ip_port": old.name}).status, 200)
        self.assertGreater(self.network.seconds() - began, 15)
        self.assertEqual([one["versions"] for one in groups_of(new)], [1] * GROUPS)

    def test_add_of_a_node_with_keys(self) -> None:
        """Without ``--merge`` no group adds the machine, if one group has a key."""
        [first], new = self.start(1, k=1), self.machine(GROUPS)
        new.put(KEYS[2])
        said = self.kvs(first, "add", new.name, status=2).stderr
        self.assertRegex(said, f"{new.name} has run alone.* kvs add --merge")
        self.assertEqual({*[len(one["view"]) for one in groups_of(first)]}, {1})
        self.kvs(first, "add", "--merge", new.name)
        self.assertEqual({*[len(one["view"]) for one in groups_of(first)]}, {2})

    def test_a_move_waits_for_the_one_before(self) -> None:
        """No view changes while a new replica still catches up."""
        machines = self.start(2, k=2)
        machines.append(new := self.machine(GROUPS, KVS_JOIN=machines[0].name))
        self.network.advance(1)
        self.assertIn("kvs balance", self.kvs(new, "status").stdout)
        seen = []

        def freeze(path: str) -> None:
            seen.append(sum(held_by(*machines)))
            # For a second, the old machines answer no request for data.
            for near, far in self.network.connections:
                if near.getPeer().host != new.host and near.getPeer().port > PORT:
                    far.frozen = True
                    self.network.callLater(1, setattr, far, "frozen", False)

        self.before_each_change(freeze)
        self.kvs(machines[0], "balance")
        self.assertEqual(seen, [8, 8])
        self.assertEqual(held_by(*machines), [3, 3, 2])
        self.assertNotIn("kvs balance", self.kvs(new, "status").stdout)

    def test_interrupted(self) -> None:
        """A command that is interrupted again and again still reaches its end."""
        first, second, third = self.start(3, k=1)
        changes: list[str] = []

        def interrupt(path: str) -> None:
            changes.append(path)
            if len(changes) % 2 == 0:
                raise KeyboardInterrupt

        self.before_each_change(interrupt)
        for _ in range(3):
            self.kvs(second, "remove", first.name, status=1)
        for _ in range(2):
            changes.clear()
            said = self.kvs(second, "remove", first.name).stdout
            self.assertIn("moved 0 replicas; each machine holds 2 of 4", said)
        self.assertEqual(held_by(second, third), [2, 2])

    def test_another_command(self) -> None:
        """If the replicas change otherwise than planned, the command ends."""
        first, second = self.start(2, k=1)

        def move_another(path: str) -> None:
            other = "/kv-store/update_view?type=last&group=1"
            first.ask("PUT", other, {"ip_port": second.name})

        self.before_each_change(move_another)
        said = self.kvs(second, "remove", first.name, status=3).stderr
        self.assertIn("was not removed; replicas cannot move: another command", said)


class ObstacleTests(_WithKeys):
    """Not all members answer, or the command asks the wrong port."""

    def test_a_silent_member(self) -> None:
        """No replica moves, and a live machine is not removed."""
        first, second, dead = self.start(3, k=1)
        dead.stop()
        self.network.advance(4)
        views = [one["view"] for one in groups_of(first)]
        for command in ["balance"], ["remove", second.name]:
            said = self.kvs(first, *command, status=3).stderr
            self.assertIn(f"the member {dead.name} does not answer", said)
        self.assertEqual([one["view"] for one in groups_of(first)], views)

    def test_dead_machines_are_removed(self) -> None:
        """Each of two can be removed; after the last one, the others are even."""
        first, second, *dead = self.start(4, k=3)
        for machine in dead:
            machine.stop()
        self.network.advance(4)
        said = self.kvs(first, "remove", dead[0].name, status=3).stderr
        self.assertIn(f"{dead[0].name} was removed; replicas cannot move", said)
        self.kvs(first, "remove", dead[1].name)
        self.assertEqual(held_by(first, second), [4, 4])

    def test_a_machine_that_has_just_died(self) -> None:
        """``remove`` tries no move from a dead machine that is still believed alive."""
        first, second, dead = self.start(3, k=2)
        dead.stop()
        self.assertIn(dead.name, groups_of(first)[0]["alive"])
        said = self.kvs(first, "remove", dead.name).stderr
        self.assertNotIn(f"from {dead.name}", said)
        self.assertEqual(held_by(first, second), [4, 4])

    def test_a_member_of_some_groups(self) -> None:
        """``balance`` names it, and ``add`` completes it."""
        [first], new = self.start(1, k=1), self.machine(GROUPS)
        path = "/kv-store/update_view?type=add&group=2"
        first.ask("PUT", path, {"ip_port": new.name})
        said = self.kvs(first, "balance", status=3).stderr
        self.assertIn(f"{new.name} is a member of only some groups", said)
        self.kvs(first, "add", new.name)
        self.assertEqual(held_by(first, new), [2, 2])

    def test_a_silent_group(self) -> None:
        """``status`` shows the other groups, and changes fail."""
        machine = self.machine(2)
        machine.ends[0, 1].frozen = True
        said = self.kvs(machine, "add", machine.name, status=3).stderr
        self.assertIn("the view may or may not have changed: http", said)
        self.assertIn("GROUP 1 GIVES NO STATUS", self.kvs(machine, "status").stdout)
        self.assertIn(
            "group 1 is unknown", self.kvs(machine, "balance", status=3).stderr
        )

    def test_the_port_of_a_group(self) -> None:
        """
        A command is refused at a group's port, where it would change one group only.
        """
        machine = self.machine(2)
        said = self.kvs(f"{machine.host}:7001", "add", "a:1", status=2).stderr
        self.assertIn(f"ask {machine.name} with --node", said)

    def test_one_group(self) -> None:
        """Without groups, no replica moves."""
        first, second = self.machine(1, K="1"), self.machine(1)
        added = self.kvs(first, "add", second.name).output
        self.assertEqual(added, f"added {second.name} as node 1; 2 nodes are alive\n")
        self.assertIn("moved nothing", self.kvs(first, "balance").stdout)
        removed = self.kvs(first, "remove", second.name).output
        self.assertEqual(removed, f"removed {second.name}; 1 nodes are alive\n")


class OneGroupTests(_WithKeys):
    """``kvs remove`` in a cluster without groups."""

    def nodes(self, size: int, k: int) -> list[Machine]:
        """Start nodes that have a key."""
        nodes = self.cluster(size, 1, k)
        nodes[0].put("k")
        self.network.advance(0.5)
        return nodes

    def view_of(self, node: Machine) -> list[str]:
        return list(node.ask("GET", "/kvs/status").fields["view"])

    def slow_copies(self, seconds: float) -> None:
        """Let nodes that catch up not serve before that time has passed."""
        until, serve = self.network.seconds() + seconds, OwnStanding._serve

        def later(standing: OwnStanding, why: str) -> None:
            if self.network.seconds() >= until:
                serve(standing, why)

        self.patch(OwnStanding, "_serve", later)

    def test_waits_for_the_successor(self) -> None:
        """The old replica stays a member until the first proxy serves in its place."""
        old, other, new = self.nodes(3, k=1)
        new.ask("PUT", "/kv-store/update_view?type=last", {"ip_port": other.name})
        self.slow_copies(8)
        said = self.kvs(other, "remove", old.name)
        self.assertEqual(
            said.stderr,
            f"kvs: moving the replica from {old.name} to {new.name}\n"
            f"kvs: {new.name} has not caught up after 5 s\n",
        )
        self.assertEqual(said.stdout, f"removed {old.name}; 2 nodes are alive\n")
        old.stop()
        self.assertEqual(new.get("k").status, 200)
        self.assertNotIn("kvs-stale", new.get("k").headers)

    def test_successor_never_serves(self) -> None:
        """The node with the data is not removed, also not by a second command."""
        old, new = self.nodes(2, k=1)
        self.slow_copies(3600)
        for _ in range(2):
            said = self.refusal(new, old)
            self.assertRegex(said, f"was not removed; .*{new.name} has not caught up")
        self.assertIn(old.name, self.view_of(new))
        self.kvs(old, "remove", "--force", old.name)
        self.assertEqual(self.view_of(new), [new.name])

    def test_replica_that_never_serves(self) -> None:
        """
        A new replica that never catches up can be removed, but the old one cannot.
        """
        [old] = self.nodes(1, k=2)
        self.slow_copies(3600)
        new = self.machine(1, KVS_JOIN=old.name)
        self.network.advance(2)
        self.assertIn("not removed", self.refusal(new, old))
        self.kvs(old, "remove", new.name)

    def refusal(self, at: Machine, node: Machine) -> str:
        """Return why a node is not removed."""
        self.patch(balancer, "COPY_S", 2.0)
        return self.kvs(at, "remove", node.name, status=3).stderr

    def test_dead_nodes(self) -> None:
        """Dead nodes and proxies can be removed; a live replica only after the dead."""
        first, second, dead, dead_too, stand_in, proxy = self.nodes(6, k=3)
        dead.stop()
        dead_too.stop()
        self.network.advance(4)
        self.assertIn(f"{dead.name} does not answer", self.refusal(first, second))
        for node in (proxy, dead, dead_too, second):
            self.assertNotIn("missing", self.kvs(first, "remove", node.name).stderr)
        self.assertEqual(self.view_of(first), [first.name, stand_in.name])

    def test_only_replica_is_dead(self) -> None:
        """The data of a dead replica is given up only with ``--force``."""
        dead, proxy = self.nodes(2, k=1)
        dead.stop()
        said = self.refusal(proxy, dead)
        self.assertRegex(said, "no other replica has caught up; .* with --force")
        self.assertIn(dead.name, self.view_of(proxy))
        self.kvs(proxy, "remove", "--force", dead.name)
        self.assertEqual(self.view_of(proxy), [proxy.name])

    def test_dead_replica_with_writes_of_its_own(self) -> None:
        """Another replica serves, but is known to lack writes of the dead one."""
        dead, _, proxy = self.nodes(3, k=2)
        die_with_a_write(self, dead)
        said = self.refusal(proxy, dead)
        self.assertRegex(said, "no other replica has 1 of its writes; .* with --force")

    def test_add_of_a_dead_member(self) -> None:
        first, dead = self.nodes(2, k=2)
        dead.stop()
        said = self.kvs(first, "add", dead.name, status=3).stderr
        self.assertIn(f"the member {dead.name} does not answer", said)

    def test_former_member_returns_with_its_data(self) -> None:
        """``add`` needs no flag for the cluster's own keys."""
        first, second = self.nodes(2, k=2)
        self.kvs(first, "remove", second.name)
        self.kvs(first, "add", second.name)
        self.assertEqual(self.view_of(first), [first.name, second.name])

    def test_removed_node_is_asked(self) -> None:
        """
        ``remove`` is refused at a removed node, which would take a live member for a
        dead one.
        """
        gone, second, third = self.nodes(3, k=1)
        self.kvs(gone, "remove", gone.name)
        said = self.kvs(gone, "remove", second.name, status=2).stderr
        self.assertIn(f"{gone.name} is not a member; ask one with --node", said)
        self.assertEqual(self.view_of(third), [second.name, third.name])
