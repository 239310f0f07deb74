"""The requests of a session, and what it does with the answers, without I/O."""

from __future__ import annotations

import json
import random
import re
from itertools import count

from tests.support.client.scripted_node import WRITTEN
from tests.support.client.session_case import Call, SessionCase, response
from tests.support.sources import PROJECT
from twisted_kvs import client
from twisted_kvs.client import BadAnswer, NoNodeReached, NoReplicaReached
from twisted_kvs.client.batch import put
from twisted_kvs.client.connections.http1 import Response
from twisted_kvs.client.connections.pool import LATE
from twisted_kvs.client.protocol import calls, reading
from twisted_kvs.client.protocol.session import (
    ANSWER_S,
    CALLS_MAX,
    SKIP_TIMED_OUT_S,
    NoResponse,
    Pause,
    Send,
)
from twisted_kvs.core import errors
from twisted_kvs.core.errors import KVSError, NotFound, StorageFull, Unanswered
from twisted_kvs.web.api import error_answer
from twisted_kvs.web.messages.batches import BODY_BYTES_MAX

ROW = re.compile(r"^\| (\d+) \| `(\w+)` \|", re.MULTILINE)
"""A row of the table of errors in the documentation."""


def found(payload: str) -> Response:
    """Return the answer to a read."""
    about = {"timestamp": "1.000001", "node_id": 0, "causal_payload": payload}
    return response(200, {"result": "success", "value": 1, **about})


class PayloadTests(SessionCase):
    """Each request has the payloads of all earlier answers."""

    def payloads(self, request: str) -> set[str]:
        """Return the causal payloads in a request."""
        sent = re.search(r"KVS-Causal-Payload: (.*)\r\n", request)
        return set(sent[1].split(",")) if sent else set()

    def test_calls_in_parallel(self) -> None:
        """Parallel calls do not wait for each other; the next one has all payloads."""
        begun = [self.begin(reading.read(self.session, "k"))[0] for _ in range(3)]
        for number, call in enumerate(begun):
            self.end(call, found(f"v1.{number}"))
        last, request = self.begin(reading.read(self.session, "k"))
        self.assertEqual(self.payloads(request), {"v1.0", "v1.1", "v1.2"})
        self.end(last, found("v1.all"))
        self.assertEqual(self.session.payload, "v1.all")

    def test_payloads_are_limited(self) -> None:
        """A request never has more payloads than a node accepts, and lacks none."""
        rng = random.Random(1)
        covered: dict[str, set[int]] = {"": set()}
        running: list[tuple[Call, set[int], set[int]]] = []
        answered: set[int] = set()
        for number in range(3000):
            if len(running) < CALLS_MAX and rng.random() < 0.6:
                call, request = self.begin(reading.read(self.session, "k"))
                sent = self.payloads(request)
                self.assertLessEqual(len(sent), 16)
                known = set[int]().union(*(covered[payload] for payload in sent))
                self.assertEqual(known, answered)
                running.append((call, known, {number}))
            elif running:
                call, known, own = running.pop(rng.randrange(len(running)))
                covered[f"v1.{number}"] = known | own
                self.end(call, found(f"v1.{number}"))
                answered |= own

    def test_a_404_is_a_read(self) -> None:
        """The session keeps the payload of a 404, because a missing value was read."""
        call, _ = self.begin(reading.read(self.session, "k"))
        missing = {"result": "error", "msg": "no such key"}
        answer = response(404, missing, "KVS-Causal-Payload: v1.a")
        self.assertIsNone(self.end(call, answer))
        self.assertEqual(self.session.payload, "v1.a")

    def test_a_long_payload(self) -> None:
        """A payload that is too long for a header is sent in the body."""
        long = "v1." + "a" * 10_000
        _, request = self.begin(reading.read(self.make(payload=long), "k"))
        head, _, body = request.partition("\r\n\r\n")
        self.assertNotIn("KVS-Causal-Payload", head)
        self.assertEqual(json.loads(body), {"causal_payload": long})

    def test_payloads_that_are_too_long_together(self) -> None:
        """The session first joins them by reads, in groups that a node accepts."""
        for given in (
            [f"v1.{number:04500}" for number in range(16)],
            [f"v1.{number}" for number in range(40)],
        ):
            self.session = self.make(payload=",".join(given))
            call, request = self.begin(
                calls.put(self.session, {"key": "a/b", "value": 1}, 1)
            )
            held = set(given)
            for number in count():
                sent = set(re.findall(r"v1\.\w+", request))
                self.assertLessEqual(sent, held)
                self.assertLessEqual(len(sent), 16)
                self.assertLessEqual(len(",".join(sent)), 64 * 1024)
                if "POST" in request:
                    break
                self.assertIn("GET /v1/keys?values=false&limit=1&prefix=a%2Fb", request)
                held = held - sent | {f"v1.joined{number}"}
                request = self.sent(call.send(found(f"v1.joined{number}")))
            self.assertEqual(sent, held)
            self.end(call, response(200, WRITTEN | {"causal_payload": "v1.all"}))
            self.assertEqual(self.session.payload, "v1.all")

    def test_invalid_payloads_and_tokens(self) -> None:
        """A payload or token that would break the request is refused."""
        for text in ("v1.a\r\nX: y", "ü", 'a"b'):
            with self.assertRaises(errors.BadPayload):
                self.make(payload=text)
        with self.assertRaises(errors.BadRequest):
            self.make(token="a\r\nb")


class RetryTests(SessionCase):
    """Retries at other nodes, and the error if none of them succeeds."""

    def put(self) -> tuple[Call, str]:
        """Begin to write."""
        return self.begin(calls.put(self.session, {"key": "k", "value": 1}, 1))

    def ids(self, *requests: str) -> set[str]:
        """Return the ids of requests."""
        return {re.findall(r"Idempotency-Key: (\S+)", each)[0] for each in requests}

    def test_a_write_keeps_its_id(self) -> None:
        """If a write is in doubt, the next node gets it with the same id."""
        error = {"result": "error", "msg": "sorry"}
        for outcome in (
            NoResponse("connection lost"),
            response(500, error),
            response(504, error),
            response(507, error),
            response(502, b"<html>"),
        ):
            call, first = self.put()
            second = self.sent(call.send(outcome))
            self.assertEqual(len(self.ids(first, second)), 1)
            self.assertNotEqual(first.split()[4], second.split()[4])
            # The error never says that nothing was written.
            refused = {**error, "code": "condition_failed"}
            with self.assertRaises(Unanswered):
                call.send(response(412, refused))
        self.assertEqual(len(self.ids(self.put()[1], self.put()[1])), 2)

    def test_a_full_disk(self) -> None:
        """If the disks of all nodes are full, the call raises ``StorageFull``."""
        full = {"result": "error", "msg": "the disk is full", "code": "storage_full"}
        write = calls.put(self.session, {"key": "k", "value": 1}, 1)
        error = self.fail_until_the_end(write, response(507, full))
        self.assertIs(type(error), StorageFull)
        self.assertIsInstance(error, Unanswered)
        for words in ("the disk is full", "may or may not", "http://10.0.0.2:80"):
            self.assertIn(words, str(error))
        self.assertApproximates(self.now, 3.0, 0.1)

    def test_refusals(self) -> None:
        """If all nodes refuse a write, the call raises their error."""
        for status, kind in (
            (408, errors.RequestTimedOut),
            (410, errors.Removed),
            (503, errors.Overloaded),
        ):
            refusal = response(status, {"result": "error", "msg": "not I"})
            write = calls.put(self.session, {"key": "k", "value": 1}, 1)
            error = self.fail_until_the_end(write, refusal)
            self.assertEqual((type(error), str(error)), (kind, "not I"))

    def test_no_node_from_the_beginning(self) -> None:
        """If no node has ever answered, each is tried only once."""
        error = self.fail_until_the_end(
            reading.read(self.session, "k"), NoResponse("refused", False)
        )
        self.assertIs(type(error), NoNodeReached)
        self.assertLess(self.now, 0.1)

    def test_all_nodes_restart(self) -> None:
        """If nodes have answered before, a call retries until its time limit."""
        self.end(self.begin(reading.read(self.session, "k"))[0], found("v1.a"))
        error = self.fail_until_the_end(
            reading.read(self.session, "k"), NoResponse("refused", False)
        )
        self.assertIs(type(error), NoNodeReached)
        self.assertApproximates(self.now, 3.0, 0.1)

    def test_another_program(self) -> None:
        """A program that is not a node is skipped, and named in the last error."""
        for status, body in (
            (404, b'{"detail": "Not Found"}'),
            (200, b"<html>"),
            (200, b"[]"),
            (404, b""),
        ):
            call, _ = self.begin(reading.read(self.session, "k"))
            call.send(response(status, body))
            self.assertEqual(self.end(call, found("v1.a")).value, 1)
        self.session = self.make()
        error = self.fail_until_the_end(
            reading.read(self.session, "k"), response(200, b"")
        )
        self.assertIn("is not a node of this store", str(error))

    def test_a_gateway_without_nodes(self) -> None:
        """The error is a ``BadAnswer``, and for a write also ``Unanswered``."""
        failed = response(502, b"<html>")
        error = self.fail_until_the_end(reading.read(self.session, "k"), failed)
        self.assertIsInstance(error, BadAnswer)
        self.assertIsInstance(error, NoNodeReached)
        write = calls.put(self.session, {"key": "k", "value": 1}, 1)
        error = self.fail_until_the_end(write, failed)
        self.assertIsInstance(error, BadAnswer)
        self.assertIsInstance(error, Unanswered)

    def test_the_largest_values(self) -> None:
        """The values that the documentation allows fit into a request."""
        self.session = self.make(payload="v1." + "a" * 65_000)
        for value in (b"x" * 12_500_000, "x" * 16_500_000):
            step = next(
                calls.put(self.session, put("k" * 200, value, "0" * 16, False, None), 1)
            )
            assert isinstance(step, Send)
            body = step.request.partition(b"\r\n\r\n")[2]
            self.assertLess(len(body), BODY_BYTES_MAX)

    def test_time_for_long_requests(self) -> None:
        """A node gets more time to answer a long request."""
        short, long = (
            next(calls.put(self.session, {"key": "k", "value": "x" * size}, 1))
            for size in (1, 2**20)
        )
        assert isinstance(short, Send) and isinstance(long, Send)
        self.assertApproximates(short.answer_s, ANSWER_S, 0.01)
        self.assertGreater(long.answer_s, ANSWER_S + 1)


class StaleTests(SessionCase):
    """A stale answer is used only if there is no better one, and sets ``stale``."""

    def missing(self) -> Response:
        """Return the answer of a node that has no data."""
        error = {"result": "error", "msg": "no such key"}
        return response(404, error, "KVS-Stale: true", "KVS-Causal-Payload: v1.x")

    def old(self, second: int) -> Response:
        """Return a stale value, which was written in this second."""
        about = {"timestamp": f"{second}.000001", "node_id": 0}
        fields = {"result": "success", "value": second, **about}
        return response(200, fields, "KVS-Stale: true")

    def test_another_node_has_the_value(self) -> None:
        """After a stale answer, the next node is tried, and later calls begin there."""
        call, _ = self.begin(reading.read(self.session, "k"))
        request = self.sent(call.send(self.missing()))
        # With that payload, the node would have to fetch the writes of the first one.
        self.assertNotIn("v1.x", request)
        self.assertEqual(self.end(call, found("v1.a")).value, 1)
        self.assertEqual((self.session.payload, self.session.stale), ("v1.a", False))
        self.assertIn("Host: 10.0.0.2", self.begin(reading.read(self.session, "k"))[1])

    def test_the_best_stale_answer(self) -> None:
        """If all answers are stale, the call returns the latest value at once."""
        for answers in ((5, 7, None), (7, None, 5), (None, 5, 7)):
            self.session = self.make()
            call, _ = self.begin(reading.read(self.session, "k"))
            *first, last = [self.old(n) if n else self.missing() for n in answers]
            for answer in first:
                self.sent(call.send(answer))
            self.assertEqual(self.end(call, last).value, 7)
            self.assertTrue(self.session.stale)

    def test_nodes_that_are_cut_off(self) -> None:
        """With a stale answer, a read does not wait for nodes that were just silent."""
        call, _ = self.begin(reading.read(self.session, "k"))
        call.send(NoResponse(LATE))
        call.send(self.missing())
        self.now += 2
        self.assertRaises(NoReplicaReached, call.send, NoResponse(LATE))
        call, request = self.begin(reading.read(self.session, "k"))
        self.assertIn("Host: 10.0.0.2", request)
        self.assertEqual(self.end(call, self.old(5)).value, 5)
        self.now += SKIP_TIMED_OUT_S + 1
        call, _ = self.begin(reading.read(self.session, "k"))
        self.assertNotIn("Host: 10.0.0.2", self.sent(call.send(self.old(5))))

    def test_a_node_catches_up(self) -> None:
        """A read asks again if no node can tell whether there is a value."""
        call, _ = self.begin(reading.read(self.session, "k"))
        actions = [call.send(self.missing()) for _ in range(3)]
        self.assertIsInstance(actions[-1], Pause)
        self.sent(call.send(None))
        self.assertEqual(self.end(call, found("v1.a")).stale, False)

    def test_time_is_over(self) -> None:
        """At its time limit, a read returns the stale answer that it has."""
        call, _ = self.begin(reading.read(self.session, "k"))
        call.send(self.old(5))
        self.now += 3
        self.assertEqual(self.end(call, NoResponse(LATE)).value, 5)

    def test_writes(self) -> None:
        """A write is not repeated after a stale answer, because it was made."""
        call, _ = self.begin(
            calls.delete(self.session, {"key": "k", "deleted": True}, 1)
        )
        fields = {"result": "success", "writes": [{"status": 404}]}
        answer = response(200, fields, "KVS-Stale: true")
        self.assertFalse(self.end(call, answer))
        self.assertTrue(self.session.stale)


class ErrorTests(SessionCase):
    """Classes of errors."""

    def test_every_code_has_a_class(self) -> None:
        """Each error that the documentation lists can be caught by its own class."""
        rows = ROW.findall((PROJECT / "docs/reference/http-api.md").read_text("utf-8"))
        self.assertGreater(len(rows), 15)
        kinds = set()
        for status, code in rows:
            refusal = response(
                int(status), {"result": "error", "msg": "why", "code": code}
            )
            call = calls.versions(self.make(), "k", None)
            kind = type(self.fail_until_the_end(call, refusal))
            self.assertEqual((kind.code, kind.status), (code, int(status)))
            kinds.add(kind)
            self.assertIs(getattr(client, kind.__name__), kind)
        self.assertEqual(len(kinds), len(rows))
        self.assertIn(NotFound, kinds)

    def test_errors_that_share_a_status(self) -> None:
        """Under /kv-store/ a header tells them apart."""
        for kind in errors.BadPayload, errors.NotServing, errors.ValueDamaged:
            status, body, headers, _ = error_answer(kind("why"))
            refusal = response(status, body, *map(": ".join, headers))
            error = self.fail_until_the_end(reading.read(self.make(), "k"), refusal)
            self.assertIs(type(error), kind)

    def test_a_damaged_value(self) -> None:
        """A read asks the next node, which may have an intact copy."""
        call, _ = self.begin(reading.read(self.session, "k"))
        refusal = response(500, {"result": "error"}, "KVS-Error: value_damaged")
        self.assertIsInstance(call.send(refusal), Send)

    def test_a_value_that_python_refuses(self) -> None:
        """The error says why, and no other node is tried."""
        call, _ = self.begin(reading.read(self.session, "k"))
        with self.assertRaisesRegex(KVSError, "refuses a value.*4300 digits"):
            call.send(response(200, b'{"result":"success","value":%b}' % (b"7" * 5000)))

    def test_token(self) -> None:
        """An access token goes with every request, without the newline of its file."""
        _, request = self.begin(
            reading.read(self.make(" v1.a\n", token="kvs.abc\r\n"), "k")
        )
        self.assertIn("\r\nAuthorization: Bearer kvs.abc\r\n", request)
