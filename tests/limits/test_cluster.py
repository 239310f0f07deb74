"""Four nodes, three of them replicas: what clients see while nodes come and go."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.process.asking import (
    Answer,
    ask,
    get,
    is_replica,
    put,
    replicas,
    update_view,
)
from tests.process.harness import (
    ProcessCase,
    free_names,
    patiently,
    start_all,
    wait_until,
)


class RequestsTests(ProcessCase):
    """Nothing fails."""

    def setUp(self) -> None:
        """Start three replicas and a proxy."""
        super().setUp()
        self.names = free_names(4)
        self.cluster(self.names, 3)

    def test_causal_reads(self) -> None:
        """A client that sees a write sees what its writer had seen, on all nodes."""
        first, second, third, proxy = self.names
        for n, last in enumerate((third, proxy) * 15):
            t, u = f"t{n}", f"u{n}"
            put_t = patiently(put, first, t, "t")
            got_t = patiently(get, second, t, put_t.payload)
            self.assert_reads(got_t, "t", 0)
            put_u = patiently(put, second, u, "u", got_t.payload)
            got_u = patiently(get, last, u, put_u.payload)
            self.assert_reads(got_u, "u", 1)
            self.assert_reads(patiently(get, last, t, got_u.payload), "t", 0)

    def test_one_node_creates_a_key(self) -> None:
        """Of four requests at the same moment that create a key, one succeeds."""
        new = {"If-None-Match": "*"}
        with ThreadPoolExecutor(4) as clients:
            for number in range(1000):
                path = f"/v1/raw/seat{number}"
                sent = [
                    clients.submit(ask, name, "PUT", path, body=b"me", headers=new)
                    for name in self.names
                ]
                statuses = Counter(each.result().status for each in sent)
                self.assertEqual(statuses, {201: 1, 412: 3}, path)

    def assert_reads(self, answer: Answer, value: str, node_id: int) -> None:
        """A read gave this value, of a write that this node took, as fresh."""
        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.fields["value"], value)
        self.assertEqual(answer.fields["node_id"], node_id)
        self.assertFalse(answer.stale)
        self.assert_in_time([answer.seconds])


class ViewTests(ProcessCase):
    """Nodes die, are added, are removed, and come back."""

    def test_nodes_come_and_go(self) -> None:
        """The cluster answers with everything it has while nodes are replaced."""
        first, second, third, proxy, fresh = names = free_names(5)
        self.cluster(names[:4], 3)
        self.assertEqual(
            [is_replica(name) for name in names[:4]], [True, True, True, False]
        )
        for name in names[:4]:
            self.assertEqual(replicas(name), names[:3])
        old = {f"old{n}": f"value {n}" for n in range(20)}
        for n, (key, value) in enumerate(old.items()):
            self.assertEqual(put(names[n % 4], key, value).status, 201)

        self.named(first).kill()
        self.named(proxy).kill()
        start_all([self.node(fresh)])
        added = update_view(second, "add", fresh)
        self.assertEqual(added.status, 200)
        self.assertEqual(
            dict(added.fields),
            {"result": "success", "msg": "success", "node_id": 4, "number_of_nodes": 3},
        )
        for name in (second, third, fresh):
            self.assertEqual(replicas(name), [second, third, fresh])
            self.assertTrue(is_replica(name))
        self.assert_has(fresh, old)

        self.named(third).kill()
        removed = update_view(second, "remove", third)
        self.assertEqual(removed.status, 200)
        self.assertEqual(
            dict(removed.fields),
            {"result": "success", "msg": "success", "number_of_nodes": 2},
        )
        for name in (second, fresh):
            self.assertEqual(replicas(name), [second, fresh])
        written = put(fresh, "degraded", "yes")
        self.assertEqual((written.status, written.fields["node_id"]), (201, 4))
        read = get(second, "degraded", written.payload)
        self.assertEqual((read.status, read.fields["value"]), (200, "yes"))

        # The removed one was started with a VIEW in which it still is a member.
        start_all([self.named(third)])
        wait_until("the removed node knows", lambda: get(third, "old0").status == 410)
        self.assertEqual(put(third, "old0", "x").status, 410)
        back = update_view(fresh, "add", third)
        self.assertEqual(back.status, 200)
        self.assertEqual(
            (back.fields["node_id"], back.fields["number_of_nodes"]), (2, 3)
        )
        for name in (second, third, fresh):
            self.assertEqual(set(replicas(name)), {second, third, fresh})
        self.assert_has(third, {**old, "degraded": "yes"})

        # And one that was killed and never removed finds its place again.
        start_all([self.named(first)])
        members = [first, second, fresh, third]
        wait_until(
            "all know that the first is back",
            lambda: all(replicas(name) == members[:3] for name in members),
        )
        self.assert_has(first, {**old, "degraded": "yes"})

    def assert_has(self, name: str, expected: dict[str, str]) -> None:
        """A node answers with these keys now."""
        for key, value in expected.items():
            answer = get(name, key)
            self.assertEqual((answer.status, answer.fields.get("value")), (200, value))
            self.assert_in_time([answer.seconds])
