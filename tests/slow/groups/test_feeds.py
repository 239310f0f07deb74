"""The feed of a machine with groups."""

from __future__ import annotations

from typing import Any

from tests.support.groups.machines import Machine, MachinesCase, key_in
from tests.support.groups.requests import content, load


def follow(copy: dict[str, Any], lines: list[Any]) -> str:
    """Apply lines up to the last checkpoint to a copy; return that checkpoint."""
    ends = [at for at, line in enumerate(lines) if line["type"] == "checkpoint"]
    for line in lines[: ends[-1]]:
        if line["type"] == "reset":
            copy.clear()
        elif line["type"] == "key" and line.get("deleted"):
            copy.pop(line["key"], None)
        elif line["type"] == "key":
            copy[line["key"]] = line["value"]
    return str(lines[ends[-1]]["checkpoint"])


def read(machine: Machine, since: str = "") -> list[Any]:
    """Return the lines up to the first live checkpoint."""
    return machine.ask("GET", f"/v1/watch?follow=false&since={since}").lines


def resets(lines: list[Any]) -> int:
    """Count the resets."""
    return sum(line["type"] == "reset" for line in lines)


class FeedTests(MachinesCase):
    """``GET /v1/watch``."""

    def test_ends_anywhere(self) -> None:
        """From each checkpoint another machine completes the copy, without a reset."""
        one, other = self.cluster(2, 2, k=2)
        load(one, [{"key": f"k{n}", "value": "x" * 20_000} for n in range(20)])
        lines = read(one)
        ends = [at for at, line in enumerate(lines) if line["type"] == "checkpoint"]
        self.assertEqual([lines[at]["live"] for at in ends[-3:]], [False, False, True])
        self.assertEqual((lines[0], resets(lines)), ({"type": "reset"}, 1))
        load(other, [{"key": f"k{n}", "deleted": True} for n in range(0, 20, 3)])
        load(other, [{"key": f"k{n}", "value": n} for n in range(1, 30, 3)])
        for at in ends:
            copy: dict[str, Any] = {}
            rest = read(other, follow(copy, lines[: at + 1]))
            follow(copy, rest)
            self.assertEqual((copy, resets(rest)), (dict(content(other)[0]), 0))

    def test_live(self) -> None:
        """A reader gets the changes of all groups, and a payload that covers them."""
        machine = self.machine(4)
        machine.put("before")
        reader = machine.send("GET", "/v1/watch?since=now")
        keys = {key_in(group, 4): group for group in range(4)}
        for key, value in keys.items():
            machine.put(key, value)
        self.network.advance(60)
        copy: dict[str, Any] = {}
        lines = reader.reply.lines
        follow(copy, lines)
        self.assertEqual((copy, resets(lines), reader.is_closed), (keys, 0, False))
        labels = lines[-1]["causal_payload"].split(".")[1::3]
        self.assertEqual(labels, ["4", "5", "6", "7"])

    def test_one_group_resets(self) -> None:
        """If one group cannot continue, the reader gets one reset and all keys."""
        machine, keys = self.machine(2), [key_in(group, 2) for group in (0, 1)]
        elsewhere = self.machine(2)
        elsewhere.put(keys[1], "never here")
        for key in keys:
            machine.put(key)
        copy: dict[str, Any] = {}
        own = follow({}, read(machine)).split(".")
        other = follow(copy, read(elsewhere)).split(".")
        lines = read(machine, ".".join(own[:4] + other[4:]))
        follow(copy, lines)
        self.assertEqual((copy, resets(lines)), (dict.fromkeys(keys, "v"), 1))
        first = next(line for line in lines if line["type"] == "checkpoint")
        self.assertTrue(first.get("stale"))

    def test_readers_leave(self) -> None:
        """No group keeps a reader that has gone, also while it was being let in."""
        machine = self.machine(2)
        machine.send("GET", "/v1/watch").transport.abortConnection()
        machine.ends[1, 0].frozen = True
        self.assertEqual(machine.ask("GET", "/v1/watch").status, 504)
        machine.ends[1, 0].frozen = False
        for group in (0, 1, 0, 1):
            machine.put(key_in(group, 2))
            self.network.advance(1)
        for group in (0, 1):
            metrics = machine.ask("GET", "/metrics", group=group).body
            self.assertRegex(metrics, rb"\nkvs_watch_lag_seconds\S* 0.0\n")

    def test_group_stands_still(self) -> None:
        """The stream ends; it does not go on as if that group had no changes."""
        machine = self.machine(2)
        reader = machine.send("GET", "/v1/watch")
        machine.ends[1, 0].frozen = True
        self.network.advance(30)
        self.assertTrue(reader.is_closed)

    def test_other_groups(self) -> None:
        """A machine with fewer groups refuses the checkpoint, and says why."""
        since = follow({}, read(self.machine(4)))
        for groups in (1, 2):
            refused = self.machine(groups).ask("GET", f"/v1/watch?since={since}")
            self.assertEqual(refused.status, 503)
            self.assertIn(f"4 groups, but this one has {groups}", refused.fields["msg"])
