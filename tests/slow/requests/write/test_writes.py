"""Conditions, batches, request ids and ``KVS-Acks`` in a cluster of real nodes."""

from __future__ import annotations

from typing import Any

from tests.support.requests.write.change_case import (
    BATCH,
    DELETE,
    NO_VALUE,
    PUT,
    ChangeCase,
    fields,
    header,
)
from twisted_kvs.core.causality import Name, leq
from twisted_kvs.core.errors import NotServing, PeerTimedOut, Unanswered
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.core.messages.requests import ANY_VALUE, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.versions import etag
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer


class ConditionTests(ChangeCase):
    """A write that happens only if its condition holds."""

    def test_conditions_through_a_proxy(self) -> None:
        """A condition has the same result at a proxy as at a replica."""
        for at in (0, 3):
            key = f"k{at}"
            put = self.ask(at, PUT, Write(key, b"1", NO_VALUE))
            tag = header(put, "ETag")
            assert tag is not None
            self.assertEqual(put.status, 201)
            self.assertEqual(self.ask(at, PUT, Write(key, b"2", NO_VALUE)).status, 412)
            self.assertEqual(self.ask(at, DELETE, Write(key, None, ("x",))).status, 412)
            expected = ("x", tag.strip('"'))
            self.assertEqual(self.ask(at, PUT, Write(key, b"3", expected)).status, 200)
            self.assertEqual(self.ask(at, PUT, Write(key, b"4", expected)).status, 412)
            self.assertEqual(self.value(at, key), 3)
            gone = self.ask(at, DELETE, Write(key, None, ANY_VALUE))
            self.assertEqual(gone.status, 200)
            self.assertEqual(self.ask(at, PUT, Write(key, b"5", ANY_VALUE)).status, 412)
            self.assertIsNone(self.value(at, key))

    def test_a_failed_condition_tells_what_is_there(self) -> None:
        """A 412 has the current ETag, and a payload that covers the current value."""
        self.cluster.network.partition(self.names[:1], self.names[1:])
        put = self.ask(0, PUT, Write("k", b'"v"'))
        refused = self.ask(0, PUT, Write("k", b'"w"', NO_VALUE))
        self.assertEqual(header(refused, "ETag"), header(put, "ETag"))
        self.assertEqual(set(fields(refused)), {"result", "msg"})
        client = self.client()
        client.token = str(header(refused, "KVS-Causal-Payload"))
        self.assertIsNone(client.get(self.names[1], "k"))
        self.assertTrue(client.stale, "the payload covers the value")
        self.simulation.injector.heal()
        self.cluster.advance(2)
        self.assertEqual(client.get(self.names[1], "k"), "v")
        missing = self.ask(0, PUT, Write("none", b"1", ANY_VALUE))
        self.assertEqual((missing.status, header(missing, "ETag")), (412, None))

    def test_a_batch_with_a_failed_condition_writes_nothing(self) -> None:
        """The answer names the first write whose condition fails."""
        self.ask(0, PUT, Write("b", b"1"))
        writes = (
            Write("a", b"2"),
            Write("none", None, NO_VALUE, checks_only=True),
            Write("b", b"2", ("x",)),
            Write("c", b"2", ANY_VALUE),
        )
        for at in (0, 3):
            refused = self.ask(at, BATCH, *writes)
            self.assertEqual(refused.status, 412)
            body = fields(refused)
            self.assertTrue(str(body.pop("msg")).startswith("writes[2]: "))
            code = {"result": "error", "code": "condition_failed", "at": 2}
            self.assertEqual(body, code)
            shown = [self.value(0, key) for key in "abc"]
            self.assertEqual(shown, [None, 1, None])

    def test_unchanged_values_are_not_sent_again(self) -> None:
        """A read with the current ETag gets a 304, also through a proxy."""
        tag = str(header(self.ask(0, PUT, Write("k", b"1")), "ETag"))
        for at in (0, 1, 3):
            options = RequestOptions(read=ReadOptions(unless=(tag.strip('"'),)))
            reading = Answers(self.node(at)).get("k", EMPTY_PAYLOAD, options)
            answer = self.cluster.wait(reading)
            self.assertEqual((answer.status, answer.body), (304, b""))
            self.assertEqual(header(answer, "ETag"), tag)
            self.assertTrue(header(answer, "KVS-Causal-Payload"))

    def test_concurrent_values_have_an_etag_together(self) -> None:
        """Siblings have a common ETag; a condition with their own ETags fails."""
        self.cluster.network.partition(self.names[:1], self.names[1:])
        one = str(header(self.ask(0, PUT, Write("k", b"1")), "ETag")).strip('"')
        other = str(header(self.ask(1, PUT, Write("k", b"2")), "ETag")).strip('"')
        self.simulation.injector.heal()
        self.cluster.advance(5)
        for at in (0, 1):
            refused = self.ask(at, PUT, Write("k", b"3", (one, other)))
            self.assertEqual(refused.status, 412)
            tag = str(header(refused, "ETag")).strip('"')
        self.assertEqual(self.ask(2, PUT, Write("k", b"3", (tag,))).status, 200)

    def test_a_node_that_may_lack_writes_checks_no_condition(self) -> None:
        """An isolated proxy answers 503, and so does a replica that restarts alone."""
        self.simulation.injector.isolate(0)
        with self.assertRaises(NotServing):
            self.ask(3, PUT, Write("k", b"1", NO_VALUE))
        self.assertEqual(self.ask(3, PUT, Write("k", b"1")).status, 201)
        self.simulation.injector.heal()
        self.cluster.advance(3)
        self.simulation.injector.kill(0)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.simulation.injector.start(0)
        for write in (Write("k", b"2", NO_VALUE), Write("k", b"2", ANY_VALUE)):
            with self.assertRaises(NotServing):
                self.ask(0, PUT, write)
        self.assertEqual(self.value(1, "k"), 1)

    def test_a_condition_without_an_answer_is_in_doubt(self) -> None:
        """The answer is a 504, and the same request gets its result later."""
        self.simulation.injector.cut(0, 3, False)
        began = self.cluster.clock.seconds()
        with self.assertRaises(Unanswered):
            self.ask(3, PUT, Write("k", b"1", NO_VALUE), id="7")
        self.assertLess(self.cluster.clock.seconds() - began, 0.9)
        self.simulation.injector.heal()
        self.cluster.advance(1)
        put = self.ask(3, PUT, Write("k", b"1", NO_VALUE), id="7")
        self.assertEqual((put.status, header(put, "KVS-Repeated")), (201, "true"))
        for at in range(3):
            refused = self.ask(at, PUT, Write("k", b"1", NO_VALUE))
            self.assertEqual(refused.status, 412)


class DeleteTests(ChangeCase):
    """Deletes of keys that have no value."""

    def test_a_delete_does_not_show_a_value_that_came_later(self) -> None:
        """The delete is a 404, even if the key has a value when the answer is sent."""
        others = [self.send(0, PUT, Write(key, b"1")) for key in "ab"]
        deleting = self.send(0, DELETE, Write("k"))
        putting = self.send(0, PUT, Write("k", b"1"))
        self.assertEqual(self.cluster.wait(deleting).status, 404)
        for put in (*others, putting):
            self.assertEqual(self.cluster.wait(put).status, 201)
        self.assertEqual(self.value(0, "k"), 1)


class RepeatedTests(ChangeCase):
    """Requests with an id, which are executed only once."""

    def test_a_repeated_request_gets_the_first_answer(self) -> None:
        """A client may repeat a write at any node; later writes are kept."""
        first = self.ask(0, PUT, Write("k", b"1"), id="7")
        self.assertEqual(header(first, "KVS-Repeated"), None)
        self.assertEqual(self.ask(1, PUT, Write("k", b"2")).status, 200)
        for at in (0, 1, 2, 3):
            again = self.ask(at, PUT, Write("k", b"1"), id="7")
            self.assertEqual(again.status, 201)
            self.assertEqual(header(again, "KVS-Repeated"), "true")
            self.assertEqual(header(again, "KVS-Stale"), None)
            for name in ("KVS-Dot", "ETag"):
                self.assertEqual(header(again, name), header(first, name))
            for name in ("node_id", "timestamp"):
                self.assertEqual(fields(again)[name], fields(first)[name])
            self.assertEqual(self.value(at, "k"), 2)

    def test_a_proxy_answers_a_repeated_request_at_once(self) -> None:
        """The proxy does not wait until it knows which replicas have the write."""
        self.ask(3, PUT, Write("k", b"1"), id="7")
        began = self.cluster.clock.seconds()
        again = self.ask(3, PUT, Write("k", b"1"), id="7")
        self.assertEqual(header(again, "KVS-Repeated"), "true")
        self.assertLess(self.cluster.clock.seconds() - began, 0.01)

    def test_a_proxy_that_stood_in_for_a_replica(self) -> None:
        """A proxy that has dropped its data asks a replica for the first answer."""
        self.simulation.injector.kill(2)
        self.cluster.advance(5)
        first = self.ask(0, PUT, Write("k", b"1"), id="7")
        self.simulation.injector.start(2)
        self.cluster.advance(40)
        self.assertEqual(self.node(3).replica.applied.vv, {})
        again = self.ask(3, PUT, Write("k", b"1"), id="7")
        self.assertEqual(header(again, "KVS-Repeated"), "true")
        wrote, knows = (
            self.node(0).payloads.decode(str(header(answer, "KVS-Causal-Payload")))
            for answer in (first, again)
        )
        self.assertTrue(leq(wrote.vector, knows.vector))

    def test_a_lost_answer_after_a_push(self) -> None:
        """A replica does not repeat a forwarded write that it has got by a push."""
        self.start(2, k=2, spread=True)
        self.cluster.advance(1)
        ask = Forwarder.try_replica

        async def lose(forwarder: Forwarder, *request: Any) -> Answer | Refused:
            await ask(forwarder, *request)
            raise PeerTimedOut("the answer was lost")

        self.patch(Forwarder, "try_replica", lose)
        for number in range(4):
            self.assertEqual(self.ask(0, PUT, Write(f"{number}", b"1")).status, 201)
        written = self.node(0).replica.applied.vv
        self.assertEqual((len(written), sum(written.values())), (2, 4))

    def test_a_repeated_delete_deletes_nothing_new(self) -> None:
        """A repeated delete succeeds again, and keeps a value that is newer."""
        self.ask(0, PUT, Write("k", b"1"))
        first = self.ask(3, DELETE, Write("k"), id="7")
        self.assertEqual(self.ask(3, DELETE, Write("k"), id="7").status, 200)
        self.ask(1, PUT, Write("k", b"2"))
        self.cluster.advance(0.03)
        again = self.ask(2, DELETE, Write("k"), id="7")
        self.assertEqual((first.status, again.status), (200, 200))
        self.assertEqual(header(again, "KVS-Dot"), header(first, "KVS-Dot"))
        self.assertEqual(self.value(2, "k"), 2)

    def test_a_repeated_batch_gets_the_first_answer(self) -> None:
        """Each write has the same status, ETag and dot."""
        self.ask(0, PUT, Write("b", b"1"))
        writes = (Write("a", b"1"), Write("none"), Write("b"), Write("c", b"1"))
        first = self.ask(0, BATCH, *writes, id="7")
        again = self.ask(3, BATCH, *writes, id="7")
        self.assertEqual(header(again, "KVS-Repeated"), "true")
        self.assertEqual(fields(again)["writes"], fields(first)["writes"])

    def test_an_id_belongs_to_one_request(self) -> None:
        """Another request with the same id is a 422 at every node."""
        self.ask(3, PUT, Write("k", b"1"), id="7")
        for at in (0, 1, 2, 3):
            for operation, write in (
                (PUT, Write("k", b"2")),
                (PUT, Write("other", b"1")),
                (PUT, Write("k", b"1", ANY_VALUE)),
                (DELETE, Write("k")),
                (BATCH, Write("k", b"1")),
            ):
                answer = self.ask(at, operation, write, id="7")
                self.assertEqual(answer.status, 422)
                code = {"code"} if operation is BATCH else set()
                self.assertEqual(set(fields(answer)), {"result", "msg"} | code)
        self.assertEqual(self.value(0, "k"), 1)
        self.assertIsNone(self.value(0, "other"))

    def test_the_payload_may_differ(self) -> None:
        """A client may repeat a request with a newer payload."""
        first = self.ask(0, PUT, Write("k", b"1"), id="7")
        token = str(header(first, "KVS-Causal-Payload"))
        again = self.ask(1, PUT, Write("k", b"1"), id="7", token=token, copies=3)
        self.assertEqual((again.status, header(again, "KVS-Repeated")), (201, "true"))

    def test_repeated_requests_at_the_same_time(self) -> None:
        """Requests with the same id that arrive together make one write."""
        for at in (0, 3):
            write = Write(f"k{at}", b"1")
            sent = [self.send(at, PUT, write, id=f"{at}") for _ in range(4)]
            answers = [self.cluster.wait(each) for each in sent]
            self.assertEqual([answer.status for answer in answers], [201] * 4)
            self.assertEqual(len({header(a, "KVS-Dot") for a in answers}), 1)

    def test_a_write_that_found_the_disk_full(self) -> None:
        """Another replica executes the write, and this one does not repeat it later."""
        self.patch(self.node(0).replication.pushes, "speculate", lambda _: None)
        self.simulation.injector.full(0, True)
        first = self.ask(0, PUT, Write("k", b"1"), id="7")
        self.assertEqual(first.status, 201)
        self.assertNotEqual(self.dot(first), self.names[0])
        for full in (True, False):
            self.simulation.injector.full(0, full)
            self.cluster.advance(2)
            again = self.ask(0, PUT, Write("k", b"1"), id="7")
            self.assertEqual(header(again, "KVS-Dot"), header(first, "KVS-Dot"))

    def test_a_proxy_does_not_write_twice(self) -> None:
        """If an answer is lost, the proxy's second try finds the write of the first."""
        self.ask(0, PUT, Write("gone", b"1"))
        for operation, write, status in (
            (PUT, Write("k", b"1"), 201),
            (DELETE, Write("gone"), 200),
        ):
            first = self.first_asked()
            self.simulation.injector.cut(first, 3, False)
            answer = self.ask(3, operation, write)
            self.assertEqual(answer.status, status)
            self.assertEqual(self.dot(answer), self.names[first])
            self.simulation.injector.heal()
            self.cluster.advance(3)


class BatchTests(ChangeCase):
    """Batches of writes."""

    def setUp(self) -> None:
        super().setUp()

    def test_results(self) -> None:
        """Each write has a result; to delete an absent key does not fail the batch."""
        tag = str(header(self.ask(0, PUT, Write("b", b"1")), "ETag")).strip('"')
        writes = (
            Write("a", b"1"),
            Write("none"),
            Write("b", b"2", (tag,)),
            Write("b2", None, NO_VALUE, checks_only=True),
            Write("c", b"null", NO_VALUE),
        )
        for at, statuses in ((3, [201, 404, 200, 200, 201]), (0, None)):
            answer = self.ask(at, BATCH, *writes)
            if statuses is None:
                self.assertEqual(answer.status, 412)
                continue
            self.assertEqual(answer.status, 200)
            body = fields(answer)
            results = body["writes"]
            self.assertEqual([each["status"] for each in results], statuses)
            made = [results[index] for index in (0, 2, 4)]
            for each in made:
                actor, _, counter = each["dot"].rpartition(":")
                self.assertEqual(each["etag"], etag([(actor, int(counter))]))
            self.assertEqual(results[1], {"status": 404})
            self.assertEqual(results[3], {"status": 200})
            self.assertEqual(
                list(body),
                ["result", "node_id", "causal_payload", "timestamp", "writes"],
            )
            token = body["causal_payload"]
            self.assertEqual(self.value(1, "a", token), 1)
            self.assertEqual(self.value(2, "b", token), 2)

    def test_etags_can_be_sent_back(self) -> None:
        """The ETag in a result equals that of a read, and works as a condition."""
        answer = self.ask(0, BATCH, Write("a", b"1"), Write("b", b"1"))
        for key, result in zip("ab", fields(answer)["writes"], strict=True):
            read = self.cluster.wait(Answers(self.node(1)).get(key, EMPTY_PAYLOAD))
            self.assertEqual(header(read, "ETag"), f'"{result["etag"]}"')
            put = self.ask(2, PUT, Write(key, b"2", (result["etag"],)))
            self.assertEqual(put.status, 200)

    def test_nothing_to_write(self) -> None:
        """The answer to a batch that writes nothing has no node and no timestamp."""
        writes = (Write("a"), Write("b", None, NO_VALUE, checks_only=True))
        for at in (0, 3):
            answer = self.ask(at, BATCH, *writes)
            body = fields(answer)
            self.assertEqual((body["node_id"], body["timestamp"]), (None, None))
            self.assertEqual(body["writes"], [{"status": 404}, {"status": 200}])
            self.assertEqual(header(answer, "KVS-Dot"), None)

    def test_a_batch_is_visible_as_a_whole(self) -> None:
        """No replica ever shows a part of a batch, even if it gets it by gossip."""
        self.start(4, push_batch_versions_max=3, delta_part_versions_max=3)
        keys = [f"k{number}" for number in range(20)]
        for lost in (False, True):
            if lost:
                self.cluster.network.cut(self.names[0], self.names[1])
            value = b"2" if lost else b"1"
            sent = self.send(0, BATCH, *(Write(key, value) for key in keys))
            seen: list[set[Any]] = [set(), set()]
            for _ in range(5000):
                self.cluster.advance(0.001)
                for at in (0, 1):
                    reads = (self.read(self.names[at], key) for key in keys)
                    values = set(reads)
                    self.assertEqual(len(values), 1, values)
                    seen[at] |= values
                if lost and sent.called:
                    self.simulation.injector.heal()
                if value in seen[0] & seen[1]:
                    break
            self.assertIn(value, seen[1])
            self.assertEqual(self.cluster.wait(sent).status, 200)

    def read(self, name: Name, key: str) -> bytes | None:
        """Read a key at a node without advancing the clock."""
        version = self.cluster.nodes[name].replica.read(key, EMPTY_PAYLOAD).version
        return None if version is None else version.value

    def test_payload_of_a_read_covers_the_batch(self) -> None:
        """The payload of a read covers the whole batch that wrote the value."""
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.ask(0, BATCH, Write("a", b"1"), Write("b", b"1"), Write("c", b"1"))
        for key, other in ("ab", "ca"):
            client = self.client()
            self.assertEqual(client.get(self.names[0], key), 1)
            self.assertIsNone(client.get(self.names[1], other))
            self.assertTrue(client.stale)

    def test_one_of_two_concurrent_batches_wins(self) -> None:
        """After a partition all keys show the values of the same batch."""
        self.cluster.network.partition(self.names[:1], self.names[1:])
        keys = [f"k{number}" for number in range(5)]
        self.ask(0, BATCH, *(Write(key, b'"left"') for key in keys))
        self.ask(1, BATCH, *(Write(key, b'"right"') for key in reversed(keys)))
        self.simulation.injector.heal()
        self.cluster.advance(5)
        for at in range(4):
            self.assertEqual({self.value(at, key) for key in keys}, {"right"})


class AcksTests(ChangeCase):
    """``KVS-Acks``: the replicas that have a write when it is answered."""

    def test_all_replicas(self) -> None:
        """A client may wait until every replica has its write on disk."""
        for at in (0, 3):
            for copies in (3, 9):
                key = f"k{at}/{copies}"
                answer = self.ask(at, PUT, Write(key, b"1"), copies=copies)
                self.assertEqual(header(answer, "KVS-Acks"), "3/3")
                for name in self.names[:3]:
                    self.assertEqual(self.cluster.versions(name)[key], 1)

    def test_a_dead_replica(self) -> None:
        """The answer comes within a second and has the real number of replicas."""
        self.simulation.injector.kill(2)
        for at, from_s in ((0, 0.7), (3, 0.2)):
            began = self.cluster.clock.seconds()
            answer = self.ask(at, PUT, Write("k", b"1"), copies=3)
            took_s = self.cluster.clock.seconds() - began
            self.assertEqual(header(answer, "KVS-Acks"), "2/3")
            self.assertTrue(from_s < took_s < 0.9, took_s)

    def test_an_isolated_node(self) -> None:
        """An isolated replica counts itself; an isolated proxy counts none."""
        self.cluster.network.partition(*([name] for name in self.names))
        for at, copies in ((0, "1/3"), (3, "0/3")):
            answer = self.ask(at, PUT, Write("k", b"1"), copies=2)
            self.assertEqual(header(answer, "KVS-Acks"), copies)


class FullDiskTests(ChangeCase):
    """Requests with an id at a replica that cannot store them."""

    def test_a_repeated_answer_covers_a_write_that_is_elsewhere(self) -> None:
        """With its payload, a client reads the write, or a stale answer."""
        self.ask(0, PUT, Write("k", b'"0"'))
        self.cluster.advance(2)
        self.simulation.injector.full(0, True)
        for repeated in (None, "true"):
            answer = self.ask(0, PUT, Write("k", b'"1"'), id="7")
            self.assertEqual(header(answer, "KVS-Repeated"), repeated)
            client = self.client()
            client.token = str(header(answer, "KVS-Causal-Payload"))
            shown = client.get(self.names[0], "k")
            self.assertTrue(shown == "1" or client.stale, shown)

    def test_requests_that_find_the_disk_full_together_are_one(self) -> None:
        """Requests with the same id are forwarded, but only the first is executed."""
        self.simulation.injector.full(0, True)
        sent = [self.send(0, PUT, Write("k", b"1"), id="7") for _ in range(4)]
        answers = [self.cluster.wait(answering) for answering in sent]
        self.assertEqual(len({header(a, "KVS-Dot") for a in answers}), 1)
