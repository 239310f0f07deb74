"""Machines with data get more groups, one after the other, while clients work (G8)."""

from __future__ import annotations

import json
import signal
from collections.abc import Sequence

from tests.process.asking import ask, get, put, status
from tests.process.harness import (
    START_S,
    STOP_S,
    NodeProcess,
    free_names,
    patiently,
    start_all,
    wait_serving,
    wait_until,
)
from tests.process.machines import own_port
from tests.process.released import ReleasedCase
from tests.process.sessions import COUNTER, HASH, CheckingSession, running
from tests.support.groups.directories import StoppedMachine
from tests.support.storage.commits import fields
from twisted_kvs.client import Client, backup
from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION

OLD = {f"old/{number}": number for number in range(500)}
MANY_KEYS = 100_000
"""Their split lasts long enough to be interrupted."""


def directory_of(node: NodeProcess) -> StoppedMachine:
    """Return the data of a machine."""
    return StoppedMachine(node.data, Name(node.name))


def ports_of(node: NodeProcess) -> list[str]:
    """Return where the groups of a machine answer."""
    groups = int(node.settings.get("KVS_GROUPS", 1))
    return (
        [own_port(node.name, n) for n in range(groups)] if groups > 1 else [node.name]
    )


class SplitMachinesCase(ReleasedCase):
    """Has machines whose number of groups it changes."""

    def machines(self, count: int) -> list[str]:
        """Prepare machines that are all replicas."""
        names = free_names(count)
        for name in names:
            self.node(name, K=str(count), VIEW=",".join(names), KVS_DRAIN_S="0")
        return names

    def start_with(self, node: NodeProcess, groups: int) -> None:
        node.settings["KVS_GROUPS"] = str(groups)
        self.start_current(node)

    def wait_serving(self) -> None:
        for node in self.nodes:
            for port in ports_of(node):
                wait_serving(port)

    def wait_for_protocol(self) -> None:
        ports = [port for node in self.nodes for port in ports_of(node)]
        wait_until(
            "all use the newest protocol",
            lambda: (
                {status(x)["protocol"]["version"] for x in ports} == {PROTOCOL_VERSION}
            ),
        )

    def fill(self, name: str) -> str:
        """Write the keys that are there before a split; return the payload."""
        writes = [{"key": key, "value": value} for key, value in OLD.items()]
        body, kind = json.dumps({"writes": writes}), "application/json"
        headers = {"Content-Type": kind}
        return ask(
            name, "POST", "/v1/batch", body=body.encode(), headers=headers
        ).payload

    def assert_shown(self, name: str, values: dict[str, int], payload: str) -> None:
        """A machine shows these values as fresh, to a client with this payload."""
        for key, value in values.items():
            answer = patiently(get, name, key, payload)
            self.assertEqual((answer.fields.get("value"), answer.stale), (value, False))

    def refusal(self, node: NodeProcess) -> str:
        """Start a node that must end with one line, and change no byte."""
        before, logged = directory_of(node).files(), node.log_text
        node.start()
        self.assertEqual(node.ended(), 1)
        self.assertEqual(directory_of(node).files(), before)
        [line] = node.log_text.removeprefix(logged).splitlines()
        return line


class ListSplitTests(SplitMachinesCase):
    """The rows of a list go to the group of its key (R42)."""

    def test_long_lists(self) -> None:
        """Lists stay whole through a split, and through a backup of all groups."""
        [name], [node] = self.machines(1), self.nodes
        keys, jobs = ["a", "b", "{a}b", "}{", "\0"], [f"j{n}" for n in range(1500)]
        for groups in (1, 2):
            self.start_with(node, groups)
            self.wait_serving()
            with Client(name, db=0) as kvs:
                for key in keys:
                    kvs.run(["RPUSH", key, *jobs], ["LPOP", key])
                loaded = backup.load(kvs, list(backup.export(kvs)))
                self.assertEqual(loaded.written, len(keys))
                for key in keys:
                    self.assertTrue(kvs.get(key) == (jobs * groups)[groups:], key)
            node.stop()


class RollingSplitTests(SplitMachinesCase):
    """Three machines."""

    def test_from_one_group_to_two_to_four(self) -> None:
        """Nothing acknowledged is lost, and no read is wrong unless it is flagged."""
        names = self.machines(3)
        start_all(self.nodes)
        self.wait_serving()
        self.wait_for_protocol()
        payloads = [self.fill(names[0])]
        sessions = [CheckingSession(f"any{n}", names) for n in range(2)]
        sessions += [CheckingSession(f"at{n}", [x]) for n, x in enumerate(names)]
        with running(sessions) as wait_for_steps:
            for groups in (2, 4):
                wait_for_steps()
                payloads += [session.payload for session in sessions]
                for node in self.nodes:
                    (node.kill if node is self.nodes[1] else node.stop)()
                    self.start_with(node, groups)
                    wait_for_steps()
                self.wait_serving()
            wait_for_steps()
        values = {k: v for session in sessions for k, v in session.values.items()}
        self.wait_until_compacted(len(OLD) + len(values) + len([COUNTER, HASH]))
        for name in names:
            self.assert_shown(name, OLD | values, "")
            self.assert_merged(name, sessions)
            for payload in payloads:
                self.assert_shown(name, dict(list(values.items())[:8]), payload)
        self.assert_equal_stores()
        for session in sessions:
            print(session.tag, dict(session.counts))
            self.assertTrue(session.counts["checked"] and session.counts["deletes"])

    def wait_until_compacted(self, keys: int) -> None:
        """Wait until the replicas are equal, and have one version for each key."""

        def look() -> bool:
            machines = [list(map(status, ports_of(node))) for node in self.nodes]
            groups = list(zip(*machines, strict=True))
            for group in groups:
                self.assertEqual([x["hash_mismatches"] for x in group], [0, 0, 0])
            return all(
                x["version_vector"] == group[0]["version_vector"]
                and not x["compaction"]["blocked_s"]
                for group in groups
                for x in group
            ) and all(
                sum(x["versions"] for x in machine) == keys for machine in machines
            )

        wait_until("compaction has finished", look, START_S)

    def assert_merged(self, name: str, sessions: Sequence[CheckingSession]) -> None:
        counted = get(name, COUNTER).fields["value"]
        certain = sum(session.counts["increments"] for session in sessions)
        unsure = sum(session.counts["unsure"] for session in sessions)
        self.assertIn(counted, range(certain, certain + unsure + 1))
        latest = {session.tag: session.field for session in sessions}
        self.assertEqual(get(name, HASH).fields["value"], latest)

    def assert_equal_stores(self) -> None:
        """They have the same versions; ``held`` checks their keys and checksums."""
        for node in self.nodes:
            node.stop()
        first, *others = (
            [fields(one)[:5] for one in directory_of(node).held(4).versions]
            for node in self.nodes
        )
        self.assertEqual(others, [first, first])


class OneMachineTests(SplitMachinesCase):
    """Starts that split, and starts that are refused."""

    def test_signals_during_a_split(self) -> None:
        """SIGTERM and Ctrl-C end it, as kill -9 does; the next start completes it."""
        self.machines(1)
        [node] = self.nodes
        whole = directory_of(node).fill(MANY_KEYS)
        node.settings["KVS_GROUPS"] = "2"
        ends = {signal.SIGTERM: -signal.SIGTERM, signal.SIGKILL: -signal.SIGKILL}
        # A process that a shell runs in the background ignores it, as its children do.
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            ends[signal.SIGINT] = 1
        for number, end in ends.items():
            self.begin_split(node)
            node.signal(number)
            self.assertEqual(node.ended(STOP_S), end)
        self.assertNotIn("is complete", node.log_text)
        directory_of(node).prepare(2)
        split = directory_of(node).held(2)
        self.assertTrue(
            [*map(fields, split.versions)] == [*map(fields, whole.versions)]
        )

    def begin_split(self, node: NodeProcess) -> None:
        before = len(node.log_text)
        node.start()
        wait_until("it splits", lambda: "splitting" in node.log_text[before:], START_S)

    def test_refusals(self) -> None:
        """Fewer groups are refused, also if the machine began with more."""
        [name] = self.machines(1)
        [node] = self.nodes
        self.start_with(node, 4)
        payload = patiently(put, name, "key", "kept").payload
        other = self.node(name, KVS_GROUPS="8")
        other.start()
        self.assertEqual(other.ended(), 1)
        self.assertIn("kvs.lock: in use by another process", other.log_text)
        node.stop()
        for groups in ("2", "1"):
            node.settings["KVS_GROUPS"] = groups
            self.assertRegex(self.refusal(node), "KVS_GROUPS .* has 4 groups")
        self.start_with(node, 4)
        self.assertEqual(patiently(get, name, "key", payload).fields["value"], "kept")


class ReleasedSplitTests(SplitMachinesCase):
    """Machines that begin with the last release."""

    def test_update_and_split_at_once(self) -> None:
        """The groups keep the older protocol until all machines are split."""
        names = self.machines(2)
        self.start_released(*self.nodes)
        self.wait_serving()
        payload = self.fill(names[0])
        first, second = self.nodes
        first.stop()
        self.start_with(first, 2)
        spoken = status(own_port(first.name, 0))["protocol"]["version"]
        self.assertEqual(spoken, PROTOCOL_MIN)
        for name in names:
            self.assertEqual(put(name, f"at/{name}", "apart", payload).status, 201)
        second.stop()
        self.start_with(second, 2)
        self.wait_serving()
        for name in names:
            self.assert_shown(name, dict(list(OLD.items())[:20]), payload)
        wait_until(
            "both have both writes",
            lambda: all(get(a, f"at/{b}").status == 200 for a in names for b in names),
        )
        self.wait_for_protocol()

    def test_update_of_machines_with_groups(self) -> None:
        """The groups of two releases replicate, and can be rolled back meanwhile."""
        names = self.machines(2)
        first, second = self.nodes
        for node in self.nodes:
            node.settings["KVS_GROUPS"] = "2"
        self.start_released(*self.nodes)
        self.wait_serving()
        written: list[str] = []
        for node, start in (
            (first, self.start_current),
            (first, self.start_released),
            (second, self.start_current),
            (first, self.start_current),
        ):
            node.stop()
            start(node)
            self.wait_serving()
            payload = ""
            for name in names * 3:
                key = f"key{len(written)}"
                payload = patiently(put, name, key, "1", payload).payload
                written.append(key)
            for name in names:
                for key in written:
                    self.assertEqual(patiently(get, name, key, payload).status, 200)
        self.wait_for_protocol()
