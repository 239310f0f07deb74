"""Status, metrics and activity at the public port speak for the whole machine."""

from __future__ import annotations

from typing import Any

from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from tests.support.groups.machines import MachinesCase, key_in
from tests.support.groups.requests import samples_of
from twisted_kvs.web.operators.activity_api import SAMPLE_S

OPENMETRICS = "application/openmetrics-text; version=1.0.0"
STATUS = "/kvs/status"


def shape_of(fields: Any) -> Any:
    """Return the names and types in a status, down to those of its peers."""
    parts = [
        fields,
        fields["compaction"],
        fields["protocol"],
        *fields["peers"].values(),
    ]
    return [{name: type(value) for name, value in part.items()} for part in parts]


class StatusTests(MachinesCase):
    """``GET /kvs/status``."""

    def test_it_has_the_fields_of_a_node(self) -> None:
        """A program that reads the status of a node can read that of a machine."""
        view = {"VIEW": "10.0.0.8:7000,10.0.0.9:7000", "K": "2"}
        node, _ = (self.machine(1, f"10.0.0.{n}", **view) for n in (8, 9))
        machine, _ = self.cluster(2, 2, k=2)
        expected = shape_of(node.ask("GET", STATUS).fields)
        expected[0]["groups"] = list
        self.assertEqual(shape_of(machine.ask("GET", STATUS).fields), expected)

    def test_it_adds_up_the_groups(self) -> None:
        """A machine that is a proxy in some groups is still a replica that serves."""
        first, second, third = self.cluster(3, 4, k=1)
        for group in range(4):
            first.put(key_in(group, 4))
        self.network.advance(1)
        status = first.ask("GET", STATUS).fields
        groups = status["groups"]
        self.assertEqual([one["group"] for one in groups], [0, 1, 2, 3])
        self.assertEqual([one["versions"] for one in groups], [1, 0, 0, 1])
        names = [first.name, second.name, third.name]
        self.assertEqual(
            [status[name] for name in ("role", "standing", "versions", "group_count")],
            ["replica", "serving", 2, 4],
        )
        self.assertEqual([status["view"], status["replicas"]], [names, names])
        self.assertEqual(status["size_bytes"], sum(one["size_bytes"] for one in groups))
        self.assertEqual(status["peers"][second.name]["standing"], "serving")

    def test_the_worst_group_counts(self) -> None:
        """A member that one group cannot reach is not alive."""
        first, second = self.cluster(2, 2, k=2)
        second.services.pop().stopService()
        self.network.advance(5)
        status = first.ask("GET", STATUS).fields
        self.assertEqual([len(one["alive"]) for one in status["groups"]], [2, 1])
        self.assertEqual(status["alive"], [first.name])
        self.assertFalse(status["peers"][second.name]["alive"])

    def test_it_says_why_majority_keys_wait(self) -> None:
        first, *others = self.cluster(3, 2, k=3, KVS_MAJORITY_KEYS="lock:*")
        for machine in others:
            machine.stop()
        self.network.advance(5)
        patterns = first.ask("GET", STATUS).fields["key_patterns"]
        self.assertIn("reaches 1 of 3 members", patterns["majority_keys_wait"])

    def test_one_group(self) -> None:
        """With ``group``, status and ``update_view`` are about that group only."""
        first, second = self.cluster(2, 2, k=2)
        path = "/kv-store/update_view?type=remove&group=1"
        self.assertEqual(first.ask("PUT", path, {"ip_port": second.name}).status, 200)
        found = [first.ask("GET", f"{STATUS}?group={n}").fields for n in (0, 1)]
        self.assertEqual(
            [(one["group"], len(one["view"])) for one in found], [(0, 2), (1, 1)]
        )

    def test_another_group(self) -> None:
        """A port refuses a group for which it does not answer, and changes nothing."""
        first, second = self.cluster(2, 2, k=2)
        body = {"ip_port": second.name}
        for machine, port, given, expected in (
            (first, None, "2", "0 to 1"),
            (first, None, "", "0 to 1"),
            (first, None, "-1", "0 to 1"),
            (first, 0, "1", "0, the only"),
            (self.machine(1), None, "1", "0, the only"),
        ):
            path = f"/kv-store/update_view?type=remove&group={given}"
            for reply in (
                machine.ask("PUT", path, body, group=port),
                machine.ask("GET", f"{STATUS}?group={given}", group=port),
            ):
                self.assertEqual(reply.status, 400)
                self.assertIn(
                    f"got {given!r}, expected {expected}", reply.fields["msg"]
                )
        groups = first.ask("GET", STATUS).fields["groups"]
        self.assertEqual([len(one["view"]) for one in groups], [2, 2])


class MetricsTests(MachinesCase):
    """``GET /metrics``."""

    def test_formats(self) -> None:
        """Each metric is in one place, with the samples of all groups."""
        machine = self.machine(4)
        machine.ends[0, 2].frozen = True
        for accept, parse in (
            ("*/*", text_string_to_metric_families),
            (OPENMETRICS, openmetrics.text_string_to_metric_families),
        ):
            whole, own = (
                list(
                    parse(
                        machine.ask(
                            "GET", "/metrics", Accept=accept, group=port
                        ).body.decode()
                    )
                )
                for port in (None, 1)
            )
            self.assertEqual([one.name for one in whole], [one.name for one in own])
            for family in whole[1:]:
                groups = {sample.labels["group"] for sample in family.samples}
                self.assertIn(groups, [{"0", "1", "3"}, set()], family.name)

    def test_a_request_counts_once(self) -> None:
        """
        Only the process that has the client's connection counts a relayed request.
        """
        machine = self.machine(2)
        machine.put(key_in(1, 2))
        counted = samples_of(machine, "kvs_requests_total", kind="put", status="201")
        self.assertEqual(counted, {"0": 1, "1": 0})
        self.assertEqual(samples_of(machine, "kvs_keys"), {"0": 0, "1": 1})
        scrapes = samples_of(machine, "kvs_requests_total", kind="metrics")
        self.assertEqual(scrapes, {"0": 2})

    def test_one_group(self) -> None:
        """Without groups, no metric has the label."""
        text = self.machine(1).ask("GET", "/metrics").body
        self.assertNotIn(b"group=", text)
        self.assertIn(b"\nkvs_groups 1.0\n", text)


class ActivityTests(MachinesCase):
    """``GET /kvs/activity``."""

    def test_sums(self) -> None:
        """Requests and keys are those of all groups."""
        machine = self.machine(2)
        for group in 0, 1:
            machine.ask("PUT", f"/kv-store/{key_in(group, 2)}", {"val": 1}, group=group)
        machine.put(key_in(1, 2, "relayed"))
        self.network.advance(2 * SAMPLE_S)
        activity = machine.ask("GET", "/kvs/activity").fields
        self.assertEqual(
            [one["writes"] * SAMPLE_S for one in activity["samples"]], [3, 0]
        )
        self.assertEqual(activity["databases"], [{"db": 0, "keys": 3, "expiring": 0}])
        self.assertIsNotNone(activity["counted_s_ago"])

    def test_bad_query(self) -> None:
        """The machine refuses a query that all its groups refuse."""
        self.assertEqual(self.machine(2).ask("GET", "/kvs/activity?x").status, 400)


class SilentGroupTests(MachinesCase):
    """The process of a group stands still."""

    def test_it_hides_no_other(self) -> None:
        """Reports name it, and have all that the others know."""
        machine = self.machine(2)
        machine.put(key_in(0, 2))
        machine.ends[0, 1].frozen = True
        began = self.network.seconds()
        status = machine.ask("GET", STATUS).fields
        # After a second, clients ask the next node.
        self.assertLess(self.network.seconds() - began, 1.0)
        self.assertEqual(status["versions"], 1)
        silent = {"group": 1, "error": "the process of group 1 did not answer"}
        self.assertEqual(status["groups"][1], silent)
        self.assertEqual(samples_of(machine, "kvs_group_up"), {"0": 1, "1": 0})
        self.assertEqual(samples_of(machine, "kvs_keys"), {"0": 1})
        self.assertIsNone(machine.ask("GET", "/kvs/activity").fields["counted_s_ago"])


class ConflictTests(MachinesCase):
    """``GET /kvs/conflicts``."""

    def test_all_groups(self) -> None:
        """Each machine lists the lost writes of all groups, the newest first."""
        machines = self.cluster(2, 2, k=2)
        keys = [key_in(group, 2) for group in (0, 1)]
        for key in keys:
            with self.network.frozen():
                for n, machine in enumerate(machines):
                    machine.send("PUT", f"/kv-store/{key}", {"val": n})
            self.network.advance(2)
        found, other = (one.ask("GET", "/kvs/conflicts").fields for one in machines)
        self.assertEqual([one["key"] for one in found["lost"]], keys[::-1])
        self.assertEqual((found["dropped_until"], found["unanswered"]), (None, []))
        self.assertEqual(found, other)

    def test_bad_query(self) -> None:
        """A parameter that would be ignored is refused."""
        machine = self.machine(2)
        for query in ("after=a", "limit=0", "db=16", "key=a&key=b", "key=a&prefix=a"):
            self.assertEqual(machine.ask("GET", f"/kvs/conflicts?{query}").status, 400)
