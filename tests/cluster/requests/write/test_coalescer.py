"""The writes of one turn of the reactor (R3, R21)."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from tests.support.requests.write.change_case import (
    BATCH,
    DELETE,
    NO_VALUE,
    PUT,
    ChangeCase,
    fields,
    header,
)
from twisted_kvs.core.errors import IdempotencyMismatch, Overloaded
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer


class TurnTests(ChangeCase):
    """Requests that arrive at a replica while it commits."""

    def busy(self) -> None:
        """Let the first replica begin a commit; conditions need not ask its peers."""
        self.ask(0, PUT, Write("lease", b"0", NO_VALUE))
        self.send(0, PUT, Write("first", b"0"))

    def answers(self, *sent: Deferred[Answer]) -> list[Answer]:
        return [self.cluster.wait(one) for one in sent]

    def test_all_options_share_a_batch(self) -> None:
        """Writes of every kind get one payload, and each its own result."""
        self.ask(0, PUT, Write("old", b"0"))
        self.busy()
        answers = self.answers(
            self.send(0, PUT, Write("a", b"1", ttl_s=60)),
            self.send(0, BATCH, Write("none"), Write("b", b"2"), id="mine"),
            self.send(0, PUT, Write("c", b"3", NO_VALUE), copies=3),
            self.send(0, DELETE, Write("old")),
        )
        self.assertEqual([one.status for one in answers], [201, 200, 201, 200])
        self.assertEqual(len({fields(one)["causal_payload"] for one in answers}), 1)
        self.assertEqual(
            [w["status"] for w in fields(answers[1])["writes"]], [404, 201]
        )
        self.assertEqual(header(answers[2], "KVS-Acks"), "3/3")
        shown = [self.value(2, key) for key in ("a", "b", "c", "old")]
        self.assertEqual(shown, [1, 2, 3, None])
        again = self.ask(2, BATCH, Write("none"), Write("b", b"2"), id="mine")
        self.assertEqual(fields(again)["writes"], fields(answers[1])["writes"])

    def test_one_key_keeps_its_order(self) -> None:
        """A request sees what an earlier one of the same turn has written."""
        self.busy()
        answers = self.answers(
            self.send(0, PUT, Write("k", b"1", NO_VALUE)),
            self.send(0, PUT, Write("k", b"2", NO_VALUE)),
            self.send(0, DELETE, Write("k")),
            self.send(0, PUT, Write("k", b"3")),
            self.send(0, PUT, Write("k", b"4")),
        )
        self.assertEqual([one.status for one in answers], [201, 412, 200, 201, 200])
        self.assertEqual(self.value(0, "k"), 4)

    def test_an_id_is_used_once(self) -> None:
        """Of two different requests with one id, the second one is refused."""
        self.busy()
        sent = [self.send(0, PUT, Write(key, b"1"), id="same") for key in "ab"]
        statuses = [one.status for one in self.answers(*sent)]
        self.assertEqual(statuses, [201, IdempotencyMismatch.status])
        self.assertIsNone(self.value(0, "b"))

    def test_a_missing_write_concerns_one_client(self) -> None:
        """Other clients do not come after a write that only one of them has seen."""
        self.simulation.injector.partition(0b010)
        token = fields(self.ask(1, PUT, Write("far", b"1")))["causal_payload"]
        self.busy()
        node = self.node(0)
        # As when its wait for the missing write has ended.
        for key, given in ("a", ""), ("b", token), ("c", ""):
            request = KeyRequest(
                operation=PUT,
                keys=[key],
                writes=(Write(key, b"1"),),
                payload=node.payloads.decode(given),
                deadline=node.runtime.now() + 1,
            )
            node.requests.writing.coalescer.execute(request)
        self.cluster.advance(0.2)
        [far] = self.node(1).replica.antichains.durable("far")
        pasts = [self.node(0).replica.antichains.durable(key)[0].past for key in "abc"]
        self.assertEqual([far.actor in past for past in pasts], [False, True, False])

    def test_a_client_leaves_during_a_pause(self) -> None:
        """A node that was suspended within a turn writes only for clients that wait."""
        self.busy()
        node = self.node(0)
        gone, stays = [
            Answers(node).change(
                PUT, (Write(key, b"1"),), EMPTY_PAYLOAD, client_left=left
            )
            for key, left in (("gone", lambda: True), ("stays", lambda: False))
        ]
        self.simulation.injector.pause(0, 300)
        self.cluster.advance(0.5)
        self.failureResultOf(gone, Overloaded)
        self.assertEqual(self.successResultOf(stays).status, 201)
        self.assertIsNone(self.value(0, "gone"))
