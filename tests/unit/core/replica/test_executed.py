"""What a node remembers of a request that was executed (R22)."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name, make_actor
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.replica.records.executed import (
    ALL_LONG_BYTES_MAX,
    CLIENTS_S,
    LONG_BYTES_MAX,
    ExecutedRequests,
    shortened,
)

A = make_actor(Name("10.0.0.1:8080"), 1)
B = make_actor(Name("10.0.0.2:8080"), 1)
FIRST = Executed("order", b"digest", (A, 1), 10, [201])
SECOND = Executed("order", b"digest", (B, 1), 20, [201])


class ExecutedTwiceTests(SynchronousTestCase):
    """A node has forwarded the first try, and gets only the write of the second."""

    def setUp(self) -> None:
        """Hear of both, ten seconds apart."""
        self.requests = ExecutedRequests()
        self.requests.add_forwarded(FIRST, {A: 1})
        self.requests.forget(10)
        self.requests.add_known([SECOND], {B: 1})

    def test_the_first_one_is_the_answer(self) -> None:
        """A client gets the same answer from this node as before."""
        self.assertEqual(self.requests.find("order"), FIRST)

    def test_the_second_one_is_passed_on(self) -> None:
        """The receiver does not execute it a third time."""
        self.assertEqual(self.requests.between({}, {B: 1}), [SECOND])

    def test_the_second_one_remains_if_the_first_is_not_covered(self) -> None:
        """After a rollback the node still has the write of the second one."""
        self.requests.keep({B: 1})
        self.assertEqual(self.requests.find("order"), SECOND)

    def test_each_is_forgotten_in_its_time(self) -> None:
        """Nothing remains, also of one that was received twice."""
        self.requests.add_known([SECOND], {B: 1})
        self.requests.forget(CLIENTS_S)
        self.assertEqual(self.requests.between({}, {B: 1}), [SECOND])
        self.requests.forget(CLIENTS_S + 10)
        self.assertEqual(self.requests.between({}, {B: 1}), [])
        self.assertEqual(len(self.requests), 0)


class LongReplyTests(SynchronousTestCase):
    """Long replies take a limited part of the memory, and of a message."""

    def test_of_one_request(self) -> None:
        """A reply that does not fit leaves room for later ones."""
        replies = [b"a" * 600, b"b" * 600, b"c" * 400, b"short"]
        self.assertEqual(shortened(replies, 1000), [replies[0], b"", *replies[2:]])

    def test_the_newest_are_kept(self) -> None:
        """Older requests are still known, with their short replies."""
        requests, job = ExecutedRequests(), b"j" * (LONG_BYTES_MAX - 2)
        for number in range(1, 11):
            requests.add(Executed(f" {number}", b"", (A, number), 1, [], [b"ok", job]))
        fit = ALL_LONG_BYTES_MAX // LONG_BYTES_MAX
        self.assertEqual(
            [one.replies for one in requests.between({}, {A: 10})],
            [[b"ok", job]] * fit + [[b"ok", b""]] * (10 - fit),
        )
