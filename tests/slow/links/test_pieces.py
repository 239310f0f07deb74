"""What head office does with the pieces of uploads and downloads."""

from __future__ import annotations

from collections.abc import Coroutine
from random import Random
from typing import Any

import msgspec
from msgspec import Raw
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import RULES, Chain, ChainCase
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.errors import (
    BadRequest,
    Forbidden,
    Overloaded,
    TooLarge,
)
from twisted_kvs.core.keys.link_rules import MESSAGE_BYTES_MAX, Rule
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call, RuleCall
from twisted_kvs.links.calls.downloads import Download
from twisted_kvs.links.calls.ends import ANSWERS
from twisted_kvs.links.calls.mirrors import Follow, Load, Page
from twisted_kvs.links.calls.pieces import (
    BeginUpload,
    FetchPiece,
    PutPiece,
    RunUpload,
    UploadLost,
    digest_of,
)
from twisted_kvs.links.calls.queues import Accept, Batch, LastReceived, Offer
from twisted_kvs.links.ends.pieces import UPLOAD_TTL_S

PULL, PUSH, SEND, RECEIVE = RULES.rules()
ELEMENT = Random(0).randbytes(10_000)
ORDER = Accept(SEND, Batch("id", 1, 1), [ELEMENT])


class PiecesCase(ChainCase):
    """Three nodes of head office, one of them a proxy, which take calls in turn."""

    def setUp(self) -> None:
        self.chain = chain = Chain(office_nodes=3, k=2)
        chain.cut_line()
        chain.advance(5)
        self.office = chain.office

    def send(self, call: Call[Any]) -> Coroutine[Any, Any, Any]:
        nodes, chain = self.office.nodes(), self.chain
        links = self.office.links(nodes[chain.dials % len(nodes)])
        header = f"Bearer {chain.token.encode(NO_SECRET)}".encode()
        return links.answer_shop(header, gzip_messages.encode(call))

    def ask(self, call: Call[Any]) -> Any:
        self.chain.dials += 1
        answer = self.chain.machines.wait(ensureDeferred(self.send(call)), limit_s=10)
        text = gzip_messages.only_message(answer.body)
        return gzip_messages.decode(text, ANSWERS[type(call)])

    def upload(self, call: object, rule: Rule = SEND) -> RunUpload:
        """Upload a call, and return the call that runs it."""
        digest = digest_of(body := gzip_messages.encode(call))
        offset = self.ask(BeginUpload(rule, digest, len(body)))
        while offset < len(body):
            offset = self.ask(PutPiece(rule, digest, offset, body[offset:][:2000]))
        return RunUpload(rule, digest)

    def upload_keys(self) -> list[bytes]:
        self.chain.advance(1)
        keys = self.office("KEYS", "~link:*")
        return [key for key in keys if b":upload:" in key or b":piece:" in key]


class UploadTests(PiecesCase):
    """A long call arrives in pieces."""

    def test_any_node_takes_the_next_piece(self) -> None:
        """The call runs once, and its pieces are gone afterwards."""
        run = self.upload(ORDER)
        self.assertEqual(self.office.queue("orders"), [])
        self.assertIn(b'"id":"id"', bytes(self.ask(run)))
        self.assertRaises(UploadLost, self.ask, run)
        self.assertEqual(self.office.queue("orders"), [ELEMENT])
        self.assertEqual(self.upload_keys(), [])

    def test_a_repeated_piece(self) -> None:
        """Head office keeps it once, and says where to go on."""
        begin = BeginUpload(SEND, digest := digest_of(ELEMENT), len(ELEMENT))
        piece = PutPiece(SEND, digest, 0, ELEMENT[:2000])
        calls = begin, piece, piece, replace(piece, offset=4000), begin
        self.assertEqual([*map(self.ask, calls)], [0, 2000, 2000, 2000, 2000])

    def test_one_upload_for_each_rule(self) -> None:
        """
        A rule's next upload replaces its last one, and an abandoned upload expires.
        """
        first = self.upload(ORDER)
        self.upload(LastReceived(SEND))
        self.assertRaises(UploadLost, self.ask, first)
        self.assertEqual(len(keys := self.upload_keys()), 2)
        for key in keys:
            self.assertApproximates(self.office("TTL", key), UPLOAD_TTL_S, 60)

    def test_the_call_needs_its_rule(self) -> None:
        """An upload opens nothing that the token does not allow."""
        reading = Offer(SEND, [], "id")
        foreign = replace(ORDER, rule=Rule("send", "other"))
        for call in reading, foreign:
            self.assertRaises(Forbidden, self.ask, self.upload(call))
        self.assertRaises(Forbidden, self.upload, ORDER, foreign.rule)

    def test_what_cannot_be_uploaded(self) -> None:
        """A stream, another upload and a call of another rule are refused."""
        for call in Follow(PUSH), RunUpload(PUSH, digest_of(b"")), ORDER, "no call":
            self.assertRaises(BadRequest, self.ask, self.upload(call, PUSH))

    def test_limits(self) -> None:
        """An upload has a limited size, and neither tiny pieces nor surplus bytes."""
        digest = digest_of(ELEMENT)
        huge = BeginUpload(SEND, digest, MESSAGE_BYTES_MAX + 1)
        self.assertRaises(TooLarge, self.ask, huge)
        self.ask(BeginUpload(SEND, digest, 5000))
        for content in b"x", ELEMENT:
            self.assertRaises(BadRequest, self.ask, PutPiece(SEND, digest, 0, content))

    def test_other_bytes_than_announced(self) -> None:
        """An upload with the wrong digest is not run, even if it is a valid call."""
        body, digest = gzip_messages.encode(ORDER), digest_of(b"other")
        self.ask(BeginUpload(SEND, digest, len(body)))
        self.ask(PutPiece(SEND, digest, 0, body))
        self.assertRaises(UploadLost, self.ask, RunUpload(SEND, digest))

    def test_one_shop_does_not_take_all_calls(self) -> None:
        """Each rule may have two calls under way, and the shop gets them back."""
        calls = [ensureDeferred(self.send(Load(PUSH))) for _ in range(11)]
        self.chain.advance(1)
        self.failureResultOf(calls.pop(), Overloaded)
        self.assertEqual({self.successResultOf(one).status for one in calls}, {200})
        self.chain.dials -= 1
        self.assertEqual(self.ask(Load(PUSH)).records, [])


class DownloadTests(PiecesCase):
    """A long answer arrives in pieces."""

    def fetch(self, call: RuleCall[Any], *between: str | bytes) -> tuple[bytes, int]:
        """Return an answer and its pieces' count; run a command after each piece."""
        download = Download(call, "id", 0)
        for count in range(1, 100):
            if text := download.add(self.ask(download.next_call(2000))):
                return text, count
            self.office(*between)
            self.chain.advance(0.5)
        raise AssertionError("the download does not end")

    def test_each_node_has_another_checkpoint(self) -> None:
        """
        The pieces from different nodes still fit together, so no byte travels twice.
        """
        self.office("SET", "price:1", ELEMENT)
        self.chain.advance(1)
        text, count = self.fetch(Follow(PULL), "INCR", "other")
        self.assertEqual(len(gzip_messages.decode(text, Page).changes), 1)
        self.assertEqual(count, 6)

    def test_each_node_has_other_changes(self) -> None:
        """A value that changes all the time arrives as one node has read it."""
        self.office("SET", "price:1", ELEMENT)
        self.chain.advance(1)
        text, count = self.fetch(Follow(PULL), "APPEND", "price:1", "more")
        [change] = gzip_messages.decode(text, Page).changes
        self.assertGreater(len(change.write), len(ELEMENT))
        self.assertLessEqual(count, 3 * 6)

    def test_only_allowed_reads(self) -> None:
        """A write would run again for each piece, and a foreign read is forbidden."""
        for rule, call, error in (
            (SEND, ORDER, BadRequest),
            (PULL, Load(PUSH), BadRequest),
            (SEND, Offer(SEND, [], "id"), Forbidden),
            (PULL, Follow(Rule("pull", "other:")), Forbidden),
            (SEND, Follow(SEND, is_empty=True), BadRequest),
        ):
            fetch = FetchPiece(rule, "id", Raw(msgspec.json.encode(call)))
            self.assertRaises(error, self.ask, fetch)


class FullOfficeTests(ChainCase):
    """Head office has no room left, and a proxy makes each longer call an upload."""

    def setUp(self) -> None:
        self.start(office=Settings(data_bytes_max=2_000_000))
        self.chain.wire.request_bytes_max = 4000
        self.shop("SET", "sale:photo", Random(0).randbytes(200_000))
        self.shop("MSET", *[word for name in self.names() for word in (name, 1)])
        self.advance(10)
        with self.assertRaises(Exception) as refusal:
            for number in range(100):
                self.office("SET", f"junk:{number}", b"x" * 50_000)
        self.assertIn("OOM", str(refusal.exception))
        self.assert_mirrored()
        self.before = self.chain.wire.up.carried

    def names(self) -> list[str]:
        return [f"sale:{Random(n).randbytes(50).hex()}" for n in range(200)]

    def test_deletes_and_overwrites_pass(self) -> None:
        """
        Deletes and overwrites reach a full head office, although their pieces exceed
        its cap.  A new value that waits before them is not sent.
        """
        self.shop("SET", "sale:new", Random(1).randbytes(1_000_000))
        self.shop("SET", "sale:photo", photo := Random(2).randbytes(200_000))
        self.shop("DEL", *self.names())
        self.advance(20)
        self.assertEqual(self.office("KEYS", "shop7:*"), [b"shop7:sale:photo"])
        self.assertEqual(self.office("GET", "shop7:sale:photo"), photo)
        self.assertLess(self.chain.wire.up.carried - self.before, 500_000)
        self.office("DEL", *self.office("KEYS", "junk:*"))
        self.chain.reach("live", limit_s=120)
        self.assert_mirrored()

    def test_an_order_is_refused_before_its_upload(self) -> None:
        """The shop does not upload a large order until head office has room for it."""
        self.shop("LPUSH", "orders", order := Random(1).randbytes(300_000))
        self.advance(20)
        self.assertLess(self.chain.wire.up.carried - self.before, 50_000)
        self.office("DEL", *self.office("KEYS", "junk:*"))
        self.chain.reach("live", limit_s=120)
        self.assertEqual(self.office.queue("orders"), [order])


class LostAnswerTests(ChainCase):
    """The answer to the call that runs an upload is lost."""

    def test_the_rule_decides(self) -> None:
        """The batch is offered again as a repeat, which waits for absent members."""
        self.start()
        self.chain.wire.request_bytes_max = 4000
        lost: list[RunUpload] = []

        def loses(call: Call[Any]) -> float | None:
            if isinstance(call, RunUpload) and not lost:
                lost.append(call)
                return 20.0
            return None

        self.chain.loses = loses
        self.shop("LPUSH", "orders", ELEMENT)
        self.advance(30)
        [line] = self.chain.lines.values()
        runs = [call for call in line.calls if isinstance(call, RunUpload)]
        self.assertEqual(runs.count(lost[0]), 1)
        self.assertEqual(self.office.queue("orders"), [ELEMENT])
