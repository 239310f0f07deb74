"""What the HTTP port of a head office answers to shops and to their operators."""

from __future__ import annotations

import gzip
import re
from pathlib import Path
from typing import Any

from msgspec import Raw, to_builtins
from msgspec.structs import replace

from tests.support.groups.machines import MachinesCase, Reply
from tests.support.links.chain import RULES
from tests.support.links.shops import (
    NOW,
    SECRET,
    content,
    pass_wall_time,
    report,
    send,
    status_report,
    token_of,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.keys.link_rules import KINDS, Rule
from twisted_kvs.links.calls import checks, gzip_messages, pieces
from twisted_kvs.links.calls.base import RuleCall
from twisted_kvs.links.calls.ends import ANSWERS
from twisted_kvs.links.calls.mirrors import (
    NAMES_MAX,
    AddEarlier,
    Apply,
    AskRoom,
    Change,
    FindMissing,
    Follow,
    ListNames,
    Load,
    Progress,
    Publish,
    ReadItems,
    ReadKeys,
    ReadPart,
    Stored,
    Update,
)
from twisted_kvs.links.calls.queues import (
    Accept,
    Batch,
    Confirm,
    LastReceived,
    Offer,
    WouldAccept,
)
from twisted_kvs.links.calls.reports import Report
from twisted_kvs.links.node_links import SURVEY_S
from twisted_kvs.web.link_api import BODY_BYTES_MAX

PULL, PUSH, SEND, RECEIVE = RULES.rules()
NO_RECORD = Stored([], "")
HASH = Change("a", Raw(b'{"kind":"hash"}'), is_large=True)
CALLS: list[tuple[RuleCall[Any], set[Rule]]] = [
    (AddEarlier(PUSH, [], adds=True), set()),
    (Follow(PUSH), {PULL, PUSH, RECEIVE}),
    (ReadPart(PUSH, "", HASH), {PULL, PUSH}),
    (FindMissing(PUSH, "", ["a"]), {PULL, PUSH}),
    (ListNames(PUSH), {PUSH}),
    (Load(PUSH), {PUSH}),
    (Apply(PUSH, NO_RECORD, Progress(), []), {PUSH}),
    (Publish(PUSH, "", "a"), {PUSH}),
    (Update(PUSH, NO_RECORD, Progress(), []), {PUSH}),
    (AskRoom(PUSH), {PUSH}),
    (ReadKeys(PUSH, "", ["a"]), {PULL, PUSH}),
    (ReadItems(PUSH, "", HASH, 100), {PULL, PUSH}),
    (checks.ListRanges(PUSH, ""), {PULL, PUSH}),
    (checks.CompareRanges(PUSH, "", [checks.Range("", b"")]), {PUSH}),
    (checks.ListDigests(PUSH, "", ""), {PULL, PUSH}),
    (WouldAccept(PUSH, 1), {SEND}),
    (Offer(PUSH, [], "id"), {RECEIVE}),
    (Confirm(PUSH, []), {RECEIVE}),
    (LastReceived(PUSH), {SEND}),
    (Accept(PUSH, Batch("id", 1, 1), [b"e"]), {SEND}),
]
"""Each call, and the rules that allow it."""


def applying(name: str, write: bytes) -> Apply:
    """Return the first call of a push, with one change."""
    change = Change(name, Raw(write))
    return Apply(PUSH, NO_RECORD, Progress(), [change])


class OfficeCase(MachinesCase):
    """A head office of one node, with an auth file."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        auth = Path(self.mktemp())
        auth.write_bytes(SECRET + b"\n")
        self.office = self.machine(1, KVS_AUTH_FILE=str(auth))
        self.network.advance(1)

    def call(self, call: object, token: str = "") -> Reply:
        client = send(self.office, call, token)
        client.transport.abortConnection()
        self.network.flush()
        return client.reply

    def ask(
        self,
        path: str,
        body: object = None,
        rights: str = "admin read write",
        prefix: str = "",
    ) -> Reply:
        """Send a GET, or a POST with a body, as an operator."""
        token = AccessToken("ann", frozenset(rights.split()), prefix, NOW + 1e6)
        header = f"Bearer {encode_token(token, SECRET)}"
        method = "GET" if body is None else "POST"
        return self.office.ask(
            method, path, b"" if body is None else body, Authorization=header
        )


class TokenTests(OfficeCase):
    """A shop's token can do what its file says, and no more."""

    def test_each_call_needs_its_rule(self) -> None:
        """A shop cannot read the list that it sends to, nor write what it pulls."""
        self.assertEqual(
            {type(c) for c, _ in CALLS}, {*ANSWERS} - {Report, *pieces.CALLS}
        )
        for call, allowing in CALLS:
            for rule in RULES.rules():
                reply = self.call(replace(call, rule=rule))
                self.assertEqual(
                    reply.status == 403, rule not in allowing, (call, rule)
                )
                self.assertLess(reply.status, 500, (call, rule))

    def test_rules_of_others(self) -> None:
        """A rule with another kind, prefix or database than the token's is refused."""
        others = [Rule(kind, name) for kind in KINDS for name in ("", "price:a")]
        others += [replace(rule, db=1) for rule in RULES.rules()]
        others += [Rule("receive", "orders"), Rule("push", "price:")]
        # A shop may settle a queue that it no longer has: see ``test_fleet.py``.
        settling = (LastReceived, "send"), (Confirm, "receive")
        for call, _ in CALLS:
            for rule in others:
                if (type(call), rule.kind) not in settling or not rule.name:
                    reply = self.call(replace(call, rule=rule))
                    self.assertEqual(reply.status, 403, rule)

    def test_pushed_keys_have_the_name_of_the_shop(self) -> None:
        """No name in a push leads out of the shop's prefix."""
        content(self.call(applying("../price:1", b'{"value":1}')))
        [found] = self.ask("/v1/keys?prefix=shop7:sale:").fields["keys"]
        self.assertEqual(found["value"], 1)

    def test_invalid_tokens(self) -> None:
        """A token that is forged, expired, replaced or for clients is refused."""
        report(self.office)
        client = AccessToken("ann", frozenset({"read"}), "", NOW + 1e6)
        for token in (
            "x",
            token_of(secret=NO_SECRET),
            token_of(replace(RULES, name="new"), now=1.0),
            token_of(now=NOW - 86400),
            encode_token(client, SECRET),
        ):
            self.assertEqual(self.call(status_report(), token).status, 401, token)

    def test_no_other_path(self) -> None:
        """A link's token opens no other path."""
        for path in "/kv-store/price:1", "/v1/keys", "/kvs/links", "/kvs/status":
            reply = self.office.ask("GET", path, Authorization=f"Bearer {token_of()}")
            self.assertEqual(reply.status, 401, path)


class ReturnTests(OfficeCase):
    """Many shops return at once."""

    def test_they_take_turns(self) -> None:
        """The first need not wait, nor does a shop that was not cut."""
        back = replace(status_report(), is_back=True)
        clients = [send(self.office, back) for _ in range(40)]
        self.network.advance(0.1)
        waits_s = sorted(content(one.reply).get("wait_s", 0) for one in clients)
        self.assertEqual(waits_s[:9], [0] * 9)
        self.assertAlmostEqual(waits_s[-1], 1.2, delta=0.15)
        self.assertNotIn("wait_s", content(self.call(status_report())))


class BadBodyTests(OfficeCase):
    """A bad call gets a 4xx, and the node logs no internal error."""

    def assert_refused(self, *bodies: object) -> None:
        for number, body in enumerate(bodies):
            reply = self.call(body)
            self.assertIn(reply.status, range(400, 500), (number, reply.body))

    def test_no_message(self) -> None:
        """A body has exactly one whole message, compressed with gzip."""
        good = gzip_messages.encode(Load(PUSH))
        texts = b"", b"[]", b"{}", b"\xff", b'{"call":"other"}', b'{"call":"\xff"}'
        self.assert_refused(b"", b"{}", good[:-1], good * 2, good + b"junk")
        self.assert_refused(*map(gzip.compress, texts))

    def test_too_large(self) -> None:
        """The limit also holds for a small body that is large when decompressed."""
        body = gzip.compress(b" " * (BODY_BYTES_MAX + 1), 1)
        self.assertEqual(self.call(body).status, 413)

    def test_deep_nesting(self) -> None:
        """Nesting is limited in values, and causes no error in unknown fields."""
        for depth in 300, 100_000:
            deep = b"[" * depth + b"]" * depth
            self.assert_refused(applying("a", b'{"value":%b}' % deep))
        unclosed = Raw(b"[" * depth)
        self.assert_refused({"call": "load", "other": unclosed, "rule": PUSH})

    def test_invalid_fields(self) -> None:
        """Cursors, checkpoints, names and numbers are checked."""
        long = "a" * 100_000
        self.assert_refused(
            {"call": "load", "rule": {"kind": "steal", "name": "sale:"}},
            to_builtins(status_report()) | {"every_s": 0},
            status_report(held=True, reason=long),
            ListNames(PUSH, "no cursor \N{SNOWMAN}"),
            Follow(PULL, "no checkpoint \N{SNOWMAN}"),
            FindMissing(PULL, "no checkpoint", ["a"]),
            FindMissing(PULL, "", [long]),
            FindMissing(PULL, "", ["a"] * (NAMES_MAX + 1)),
            Publish(PUSH, "no etag", "a"),
            Publish(PUSH, "", long),
            Publish(PUSH, "", "never built"),
            Offer(RECEIVE, [], long),
            Offer(RECEIVE, [], "id", count_max=0),
            Accept(SEND, Batch("id", 1, 1), []),
            Accept(SEND, Batch("id", -1), [b"e"]),
            applying(long, b'{"value":1}'),
        )

    def test_invalid_values(self) -> None:
        """A pushed value is checked as that of any client."""
        writes = (
            *(b"1", b"{}", b'{"value":"\xff"}', b'{"value":1,"kind":"other"}'),
            *(b'{"value":1,"kind":"hash"}', b'{"value":1,"expires":"soon"}'),
            b'{"value":[["no id",["a","b"]]],"kind":"stream"}',
            b'{"value":[],"kind":"stream","last_id":"no id"}',
            b'{"kind":"\xff"}',
        )
        self.assert_refused(*[applying("a", write) for write in writes])

    def test_invalid_parts(self) -> None:
        """The kind, cursor and last id of a large value are checked."""
        commands = [["HSET", "price:a", "f", "v"], ["XADD", "price:s", "*", "f", "v"]]
        for command in commands:
            self.assertEqual(
                self.ask("/v1/commands", {"commands": [command]}).status, 200
            )

        def part(name: str, write: bytes, cursor: str = "0") -> ReadPart:
            return ReadPart(PULL, "", Change(name, Raw(write)), cursor)

        self.assert_refused(
            part("a", b""),
            part("a", b"{}"),
            part("a", b'{"kind":"other"}'),
            part("a", b'{"kind":"counter"}'),
            part("s", b'{"kind":"stream"}', "no cursor"),
            part("s", b'{"kind":"stream","last_id":"no id"}'),
            part("a", b'{"kind":"hash","last_id":"1-1"}'),
        )


class OperatorTests(OfficeCase):
    """``/kvs/links``, ``/kvs/links/resume`` and the metrics."""

    def test_rights_to_look(self) -> None:
        """An admin sees the links, but names of keys only with the right to read."""
        report(self.office, held=True)
        self.assertEqual(self.ask("/kvs/links", rights="read write").status, 403)
        self.assertIn(b"private", self.ask("/kvs/links").body)
        for rights, prefix in ("admin", ""), ("admin read", "other:"):
            reply = self.ask("/kvs/links", None, rights, prefix)
            self.assertEqual(reply.fields["links"][0]["state"], "held")
            self.assertNotIn(b"private", reply.body)

    def test_rights_to_resume(self) -> None:
        """Only an admin who may write all keys can resume a link."""
        report(self.office, held=True)
        path, body = "/kvs/links/resume", {"holds": {"shop7": ["h1"]}, "choice": "fill"}
        for rights, prefix in ("admin read", ""), ("write", ""), ("admin write", "a"):
            self.assertEqual(self.ask(path, body, rights, prefix).status, 403, rights)
        self.assertNotIn("choices", report(self.office, held=True))
        self.assertEqual(self.ask(path, body, "admin write").status, 200)
        self.assertEqual(report(self.office, held=True)["choices"], {"h1": "fill"})

    def test_invalid_choices(self) -> None:
        """A choice is only for the hold that the operator has seen."""
        report(self.office, held=True)
        for body, status in (
            ({"holds": {"shop7": ["earlier"]}, "choice": "fill"}, 412),
            ({"holds": {"other": ["h1"]}, "choice": "fill"}, 400),
            ({"holds": {"shop7": ["h1"]}, "choice": "other"}, 400),
            (b"\xff", 400),
        ):
            self.assertEqual(self.ask("/kvs/links/resume", body).status, status, body)

    def test_metrics(self) -> None:
        """Each shop has its state, last contact and queue."""
        self.assertNotIn(b"kvs_link_", self.ask("/metrics").body)
        report(self.office, every_s=1)
        report(self.office, "shop8")
        self.ask("/v1/commands", {"commands": [["LPUSH", "shop7:jobs", "a", "b"]]})
        self.network.advance(SURVEY_S)
        lines = self.ask("/metrics").body.decode().splitlines()
        found = dict(line.split() for line in lines if line.startswith("kvs_link_"))
        labels = '{end="office",link="shop7"}'
        self.assertIn('kvs_link_state{end="office",link="shop7",state="cut"}', found)
        self.assertIn('kvs_link_state{end="office",link="shop8",state="live"}', found)
        self.assertEqual(found[f"kvs_link_waiting{labels}"], "2.0")
        contact = found[f"kvs_link_last_contact_timestamp_seconds{labels}"]
        self.assertApproximates(float(contact), NOW, 600)

    def test_metrics_without_a_token_name_no_shop(self) -> None:
        """Each shop still has its own series, on which the alerts depend."""
        report(self.office, every_s=1)
        report(self.office, "shop8")
        self.network.advance(SURVEY_S)
        text = self.office.ask("GET", "/metrics").body.decode()
        self.assertNotRegex(text, "shop[78]")
        states = re.findall(
            r'kvs_link_state{end="office",link="(\w+)",state="(\w+)', text
        )
        self.assertEqual(sorted(dict(states).values()), ["cut", "live"])

    def test_groups(self) -> None:
        """A cluster with groups has no links, and tells a shop why."""
        machine = self.machine(2)
        self.network.advance(2)
        self.assertEqual(machine.ask("GET", "/kvs/links").fields["links"], [])
        self.assertIn("KVS_GROUPS", send(machine, status_report()).reply.fields["msg"])
