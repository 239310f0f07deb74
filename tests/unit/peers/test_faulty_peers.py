"""Slow peers and bad peers, asked with treq and with the node's own client."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import capturedLogs

from tests.support.peers.peer_case import (
    ANSWER,
    ASK,
    PEER,
    Peer,
    PeerCase,
    Silent,
    answer_to,
    version,
)
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import (
    AnswerTooSlow,
    BadPeerMessage,
    PeerTimedOut,
    PeerUnreachable,
)
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.messages.peer import (
    MESSAGE_BYTES_MAX,
    PartAnswer,
    PeerAnswer,
    Push,
)
from twisted_kvs.peers import transport

PROGRESS_S = 2.0
LARGE = Push(lamport=0, versions=[version(1, size=2**20)])


def with_header(answer: bytes, line: bytes) -> bytes:
    """Add a line to the headers of an answer."""
    return answer.replace(b"\r\n\r\n", b"\r\n%b\r\n\r\n" % line, 1)


class OneClientCase(PeerCase):
    """Sends every message with the same HTTP client."""

    with_treq = True

    def setUp(self) -> None:
        super().setUp()
        self.patch(transport, "_GOSSIP", (object,) if self.with_treq else ())


class SlowPeerTests(OneClientCase):
    """A peer that stalls, wherever it does: perhaps sent."""

    def test_no_answer_is_given_up(self) -> None:
        """Without progress a question is given up, and its connection closed."""
        self.peer.node.answer = lambda _: Deferred()
        asked = self.ask()
        self.net.advance(PROGRESS_S - 0.1)
        self.assertNoResult(asked)
        self.net.advance(0.2)
        self.failureResultOf(asked, PeerTimedOut)
        self.assertEqual(self.net.open_connections, 0)

    def test_total_limit_is_kept(self) -> None:
        """A shorter limit of the whole counts first."""
        self.peer.node.answer = lambda _: Deferred()
        asked = self.ask(total_s=0.4)
        self.net.advance(0.5)
        self.failureResultOf(asked, PeerTimedOut)

    def test_body_that_stalls_is_given_up(self) -> None:
        """Headers alone are no answer: the rest must come, too."""
        large = PartAnswer(versions=[version(1, size=2**20)], more=False)
        self.peer.node.answer = lambda _: succeed(large)
        self.net.flush()
        asked = self.transport.ask(PEER, ASK, connect_s=1, total_s=30)
        while not self.net.connections or not self.net.connections[0][1].deliveries:
            self.net.step()
        with self.net.frozen():
            self.net.advance(PROGRESS_S - 0.1)
            self.assertNoResult(asked)
            self.net.advance(0.3)
        self.failureResultOf(asked, PeerTimedOut)

    def test_trickling_body_is_cut_at_the_total(self) -> None:
        """Progress does not help beyond the limit of the whole."""
        made = self.serve(lambda: Silent(b"HTTP/1.1 200 OK\r\n"))
        asked = self.ask(total_s=5)
        for _ in range(4):
            self.net.advance(1)
            made[0].transport.write(b"X: y\r\n")
        self.assertNoResult(asked)
        self.net.advance(1.1)
        self.assertIs(self.failureResultOf(asked).type, PeerTimedOut)
        self.assertTrue(made[0].lost)

    def test_an_answer_that_is_still_arriving_is_only_slow(self) -> None:
        large = PartAnswer(versions=[version(1, size=2**21)], more=False)
        self.peer.node.answer = lambda _: succeed(large)
        asked = self.transport.ask(PEER, ASK, connect_s=1, total_s=0.4)
        self.net.slow = True
        self.net.advance(2)
        self.failureResultOf(asked, AnswerTooSlow)

    def test_slow_upload_is_progress(self) -> None:
        """A large request may take longer than the limit without progress."""
        asked = self.transport.ask(
            PEER,
            Push(lamport=0, versions=[version(1, size=4 * 2**20)]),
            connect_s=1,
            total_s=30,
        )
        self.net.slow = True
        self.net.advance(PROGRESS_S * 2)
        self.assertNoResult(asked)
        self.net.slow = False
        self.net.flush()
        self.successResultOf(asked)

    def test_large_messages_have_more_time(self) -> None:
        """The limit for a whole request grows with its body, and with its answer."""
        large = [version(1, size=4 * 2**20)]
        answers: list[PeerAnswer] = [PartAnswer(versions=large, more=False), ANSWER]
        self.peer.node.answer = lambda _: succeed(answers.pop())
        for request in Push(lamport=0, versions=large), ASK:
            asked = self.transport.ask(PEER, request, connect_s=1, total_s=0.4)
            self.net.slow = True
            self.net.advance(1)
            self.assertNoResult(asked)
            self.net.slow = False
            self.net.flush()
            self.successResultOf(asked)

    def test_upload_that_stalls_is_given_up(self) -> None:
        """A peer that takes only a part of a request is given up."""
        asked = self.transport.ask(
            PEER,
            Push(lamport=0, versions=[version(1, size=2**20)]),
            connect_s=1,
            total_s=30,
        )
        while not self.net.connections or not self.net.connections[0][0].deliveries:
            self.net.step()
        with self.net.frozen():
            self.net.advance(PROGRESS_S + 0.2)
        self.failureResultOf(asked, PeerTimedOut)
        self.net.flush()
        self.assertEqual(self.net.open_connections, 0)

    def test_connections_beside_a_silent_one_are_not_used_again(self) -> None:
        """After a time-out the next question does not wait on a dead connection."""
        first, second = self.ask(), self.ask()
        self.successResultOf(first)
        self.successResultOf(second)
        held = self.transport.ask(PEER, ASK, connect_s=1, total_s=30)
        with self.net.frozen():
            self.net.advance(PROGRESS_S + 0.2)
            self.failureResultOf(held, PeerTimedOut)
            self.successResultOf(self.ask())

    def test_cancelled_question_closes_its_connection(self) -> None:
        """A question that is called off leaves nothing behind, wherever it stands."""
        held: Deferred[PeerAnswer] = Deferred()
        self.peer.node.answer = lambda _: held
        asked = self.ask()
        asked.cancel()
        self.failureResultOf(asked, CancelledError)
        self.net.flush()
        self.assertEqual(self.net.open_connections, 0)
        held.callback(ANSWER)

    def test_question_called_off_on_a_kept_connection_is_not_repeated(self) -> None:
        """Calling off is no lost connection."""
        self.successResultOf(self.ask())
        self.peer.node.answer = lambda _: Deferred()
        asked = self.ask()
        asked.cancel()
        self.net.flush()
        self.failureResultOf(asked, CancelledError)
        self.assertEqual(len(self.peer.node.asked), 2)

    def test_question_called_off_within_the_answer(self) -> None:
        """
        Cancelling a question closes its connection, also in the middle of the answer.
        """
        made = self.serve(Silent)
        asked = self.ask()
        signed = answer_to(made[0].heard, b"x" * 100)
        made[0].transport.write(signed[:-50])
        self.net.flush()
        asked.cancel()
        self.failureResultOf(asked, CancelledError)
        self.net.flush()
        self.assertTrue(made[0].lost)

    def test_close_ends_everything(self) -> None:
        """Closing breaks off what is under way and refuses what comes later."""
        self.peer.node.answer = lambda _: Deferred()
        waiting = self.ask()
        self.net.dropped.add(("10.0.0.9", 80))
        connecting = self.ask(peer=Name("10.0.0.9:80"))
        closed = self.transport.close()
        self.failureResultOf(waiting, PeerTimedOut)
        self.failureResultOf(connecting, PeerUnreachable)
        self.net.flush()
        self.successResultOf(closed)
        self.failureResultOf(self.ask(), PeerUnreachable)


class BadPeerTests(OneClientCase):
    """What answers is no peer of ours, or a broken one."""

    def answered(self, change: Any) -> Deferred[Any]:
        """Ask a server that answers with what ``change`` makes of a good answer."""
        made = self.serve(Silent)
        asked = self.ask()
        good = answer_to(made[0].heard, Codec().encode(ANSWER))
        made[0].transport.write(change(good))
        self.net.flush()
        self.made = made
        return asked

    def test_unchanged_answer_is_good(self) -> None:
        """The answer that the others are made of is a good one."""
        reply = self.successResultOf(self.answered(lambda good: good))
        self.assertEqual(reply.answer, ANSWER)

    def test_changed_answers_are_refused(self) -> None:
        """An answer with a changed byte, an added byte or a wrong length is refused."""
        for change in (
            lambda good: good[:-1] + bytes([good[-1] ^ 1]),
            lambda good: good.replace(b"KVS-Peer", b"KVS-Pear"),
            lambda good: good.replace(b"200 OK", b"503 Busy"),
            lambda good: good.replace(b"\r\n\r\n", b"\r\nContent-Length: 99\r\n\r\n"),
            lambda good: b"garbage\r\n\r\n" + good,
            lambda good: b"HTTP/1.1 what\r\n\r\n",
            lambda good: good.replace(b"Content-Length: ", b"Content-Length: 1"),
            lambda good: good.replace(b"Content-Length: ", b"X: ") + b"more",
            lambda good: b"HTTP/1.1 204 No Content\r\n\r\n",
        ):
            self.failureResultOf(self.answered(change), BadPeerMessage)
            self.assertTrue(self.made[0].lost)
            # Nor is it kept to be used again, which would take a second timer.
            self.assertEqual(len(self.net.getDelayedCalls()), 1)

    def test_answer_without_a_length_is_refused(self) -> None:
        """Peers say how long their answers are; what is in between must not cut it."""

        def chunked(good: bytes) -> bytes:
            head, _, body = good.partition(b"\r\n\r\n")
            head = head.rpartition(b"\r\n")[0] + b"\r\nTransfer-Encoding: chunked"
            return head + b"\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)

        self.failureResultOf(self.answered(chunked), BadPeerMessage)

    def test_answer_cut_short_may_have_been_processed(self) -> None:
        """A connection lost within the answer is a time-out, not garbage."""
        for cut in (1, 60):
            asked = self.answered(lambda good, cut=cut: good[:-cut])
            self.made[0].transport.loseConnection()
            self.net.flush()
            self.failureResultOf(asked, PeerTimedOut)

    def test_compressed_answer_is_not_unpacked_by_the_client(self) -> None:
        """No header makes the client unpack a body before it checks the signature."""
        self.successResultOf(
            self.answered(
                lambda good: good.replace(
                    b"\r\n\r\n",
                    b"\r\nContent-Encoding: gzip\r\nSet-Cookie: a=b\r\n\r\n",
                )
            )
        )
        # Nor does the peer get back what it wanted to be remembered.
        self.ask().addErrback(lambda _: None)
        self.assertEqual(self.made[0].heard.count(b"POST "), 2)
        self.assertNotIn(b"\r\ncookie:", self.made[0].heard.lower())

    def test_endless_head_is_cut_off(self) -> None:
        """A server cannot fill memory with headers."""
        asked = self.answered(lambda _: b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 100_000)
        self.failureResultOf(asked, BadPeerMessage)

    def test_oversized_answer_is_refused_from_its_head(self) -> None:
        """An answer over the limit of a message is not read, even if it is signed."""
        made = self.serve(Silent)
        asked = self.ask()
        good = answer_to(made[0].heard, b"x" * (MESSAGE_BYTES_MAX + 2))
        made[0].transport.write(good[:1000])
        self.net.flush()
        self.failureResultOf(asked, BadPeerMessage)

    def test_peer_with_another_secret_is_not_understood(self) -> None:
        """The peer refuses the request, and the asker cannot verify that refusal."""
        other = Peer(self.net, PEER, b"x" * 32)
        self.net.listen("10.0.0.2", 80, other.site)
        failure = self.failureResultOf(self.ask(), BadPeerMessage)
        self.assertIn("another secret", str(failure.value))
        self.assertEqual(other.node.asked, [])

    def test_answer_signed_with_another_secret_is_not_understood(self) -> None:
        """An answer counts only if it is signed with our secret."""
        made = self.serve(Silent)
        asked = self.ask()
        made[0].transport.write(
            answer_to(made[0].heard, Codec().encode(ANSWER), key=b"x" * 32)
        )
        self.net.flush()
        self.failureResultOf(asked, BadPeerMessage)

    def test_node_of_another_name_is_not_the_one_asked(self) -> None:
        """The error names a node that answers under another name."""
        other = Peer(self.net, Name("10.0.0.77:80"))
        self.net.listen("10.0.0.2", 80, other.site)
        error = self.failureResultOf(self.ask(), BadPeerMessage)
        self.assertIn("10.0.0.77:80", str(error.value))
        self.assertEqual(other.node.asked, [])

    def test_idle_connection_that_talks_is_dropped(self) -> None:
        """
        Bytes that arrive unasked are not taken for the answer to the next question.
        """
        made = self.serve(Silent)
        asked = self.ask()
        made[0].transport.write(answer_to(made[0].heard, Codec().encode(ANSWER)))
        self.net.flush()
        self.successResultOf(asked)
        made[0].transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        self.net.flush()
        self.assertEqual(self.net.open_connections, 0)

    def test_refusal_before_the_body_is_heard(self) -> None:
        """A peer that is overloaded says so while a large request is being sent."""
        budget = self.peer.site.state.peers
        budget.enter(256 * 2**20)
        asked = self.ask(Push(lamport=0, versions=[version(1, size=4 * 2**20)]))
        answer: Any = self.successResultOf(asked).answer
        self.assertEqual(answer.status, 503)
        sent = sum(map(len, self.net.connections[0][0].deliveries))
        self.assertLess(sent, 2**20)
        budget.leave(256 * 2**20)

    def uploading(self) -> tuple[Deferred[Any], Any]:
        """Return a large request, and a server that has stopped reading it."""
        made = self.serve(Silent)
        asked = self.transport.ask(PEER, LARGE, connect_s=1, total_s=30)
        while not (made and made[0].heard):
            self.assertTrue(self.net.step())
        made[0].transport.pauseProducing()
        return asked, made[0]

    def test_early_answer_may_come_in_pieces(self) -> None:
        """An answer is read to its end although the upload is stuck."""
        asked, server = self.uploading()
        for byte in answer_to(server.heard, Codec().encode(ANSWER)):
            server.transport.write(bytes([byte]))
            self.net.flush()
        self.assertEqual(self.successResultOf(asked).answer, ANSWER)
        self.assertTrue(server.lost)

    def test_upload_may_end_within_an_early_answer(self) -> None:
        """The caller learns whether the request was cancelled or the peer is gone."""
        for error in CancelledError, PeerTimedOut:
            asked, server = self.uploading()
            server.transport.write(answer_to(server.heard, b"xx")[:-1])
            self.net.flush()
            if error is CancelledError:
                asked.cancel()
            else:
                server.transport.abortConnection()
            self.net.flush()
            self.failureResultOf(asked, error)
            self.assertEqual(self.net.open_connections, 0)

    def test_garbage_is_refused_without_a_log_line(self) -> None:
        """Garbage ends the request and the connection, during an upload or after it."""
        ok = b"HTTP/1.1 200 OK\r\n"
        moved = b"HTTP/1.1 307 Moved\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n"
        answers: list[Callable[[bytes], bytes]] = [
            lambda _: b"garbage\r\n\r\n",
            lambda _: b"x" * 2**19,
            lambda _: b"HTTP/1.1 100 Continue\r\n\r\n" * 20_000,
            lambda _: b"HTTP/1.1 100 Continue\n\n" * 20_000,
            lambda _: moved,
            lambda _: ok + b"\r\nendless",
            lambda _: ok + b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n",
            lambda heard: answer_to(heard, Codec().encode(ANSWER)) + b"more",
            lambda heard: answer_to(heard, b""),
            lambda heard: answer_to(heard, b"") + b"more",
        ]
        for answer, reads_all in product(answers, (False, True)):
            with capturedLogs() as events:
                asked, server = self.uploading()
                if reads_all:
                    server.transport.resumeProducing()
                    self.net.flush()
                server.transport.write(answer(server.heard))
                self.net.flush()
            self.failureResultOf(asked, BadPeerMessage)
            self.assertEqual((list(events), self.net.open_connections), ([], 0))

    def test_unsigned_headers_are_ignored(self) -> None:
        """
        Added headers do not change how a signed answer is read, and are not logged.
        """
        for line in (
            b"Transfer-Encoding: chunked",
            b"Set-Cookie: \xff",
            b"no colon",
            b"X: " + b"y" * 20_000,
            b"X: y\n\nHTTP/1.1 100 Continue",
        ):
            with capturedLogs() as events:
                asked = self.answered(partial(with_header, line=line))
            self.assertEqual(self.successResultOf(asked).answer, ANSWER)
            self.assertEqual(list(events), [])
            self.made[0].transport.loseConnection()
            self.net.flush()


class SlowPeerOwnClientTests(SlowPeerTests):
    """The same time limits hold without treq."""

    with_treq = False


class BadPeerOwnClientTests(BadPeerTests):
    """The same checks of answers hold without treq."""

    with_treq = False
