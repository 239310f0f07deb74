"""``POST /v1/commands``."""

from __future__ import annotations

import json

from twisted.internet.defer import ensureDeferred

from tests.support.web.backup_case import JSON, PROXY, REPLICA, KindCase
from tests.support.web.fakes import Received
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Step, StepKind
from twisted_kvs.core.messages.results import WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.web.messages.commands import COMMANDS_MAX, WORDS_MAX

INCR = ["INCR", "n"]
READ = ["LRANGE", "jobs", 0, -1]


class CommandTests(KindCase):
    """Three replicas and a proxy."""

    def post(self, body: object, at: int = PROXY, **headers: str) -> Received:
        """Send a body, or a list of commands."""
        fields = {"commands": body} if isinstance(body, list) else body
        text = json.dumps(fields).encode()
        return self.http(at, "POST", "/v1/commands", text, content_type=JSON, **headers)

    def push_on_both_sides(self) -> None:
        """Push ``abc`` at node 0 and ``ABC`` at node 1, the primaries of two sides."""
        self.simulation.injector.partition(1)
        self.cluster.advance(5)
        for place, job in enumerate("aAbBcC"):
            self.post([["RPUSH", "jobs", job]], place % 2)
            self.cluster.advance(0.01)

    def time_out(self, commands: object, at: int) -> None:
        """Send commands with the idempotency key ``k``, whose commit ends too late."""
        disks = self.cluster.disks.values()
        delays = [self.patch(disk, "delay_s", (1.2, 1.2)) for disk in disks]
        self.assertEqual(self.post(commands, at, idempotency_key="k").status, 504)
        for delay in delays:
            delay.restore()
        self.cluster.advance(3)

    def test_repeated_read_of_list(self) -> None:
        """A trim spares merged elements after a read that only a retry has returned."""
        self.push_on_both_sides()
        self.time_out([READ, INCR], 1)
        again = self.post([READ, INCR], 1, idempotency_key="k")
        self.assertEqual(again.json["results"], [[*"ABC"], 1])
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.post([["LTRIM", "jobs", 3, -1]], 1)
        self.assertEqual(self.post([READ], 1).json["results"], [[*"abBcC"]])

    def test_unanswered_read_of_list(self) -> None:
        """An index refers to the last read whose answer the client has got."""
        self.push_on_both_sides()
        self.post([READ], 0)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.time_out([READ, INCR], 0)
        self.post([["LSET", "jobs", 1, "x"]], 0)
        self.assertEqual(self.post([READ], 0).json["results"], [[*"aAxBcC"]])

    def test_results(self) -> None:
        """Arguments and results are texts, numbers, lists, null, or base64."""
        raw = {"base64": "/w=="}
        pairs = [
            (["incrby", "n", 2**62], 2**62),
            (["INCRBYFLOAT", "f", 0.1], "0.1"),
            (["HSET", "h", "base64", raw], 1),
            (["HGETALL", "h"], ["base64", raw]),
            (["HMGET", "h", "none"], [None]),
            (["SADD", "s", "é"], 1),
            (["SMEMBERS", "s"], ["é"]),
            (["ZADD", "z", 1.5, "a", "inf", "b"], 2),
            (["ZRANGE", "z", 0, -1, "WITHSCORES"], ["a", 1.5, "b", "inf"]),
            (["ZMPOP", 1, "none", "MIN"], None),
            (["SET", "k", "v"], "OK"),
        ]
        answer = self.post([command for command, _ in pairs])
        self.assertEqual(answer.json["results"], [result for _, result in pairs])

    def test_each_number_once(self) -> None:
        """Without any payload, at whichever node."""
        found = [self.post([INCR], at % 4).json["results"] for at in range(8)]
        self.assertEqual(found, [[n] for n in range(1, 9)])

    def test_all_or_nothing(self) -> None:
        """An error names its command, and the others write nothing."""
        self.post([INCR])
        answer = self.post([INCR, ["SADD", "n", "a"], ["SET", "k", "v"]])
        self.assertEqual((answer.status, answer.json["at"]), (400, 1))
        self.assertIn("commands[1]: WRONGTYPE", answer.json["msg"])
        self.assertEqual(self.post([["MGET", "n", "k"]]).json["results"], [["1", None]])

    def test_payload(self) -> None:
        """A node that lacks what the client has written says so."""
        self.simulation.injector.partition(0b0001)
        token = self.post([INCR], REPLICA).json["causal_payload"]
        body = {"commands": [["GET", "n"]], "causal_payload": token}
        self.assertEqual(self.post(body, 1).headers["kvs-stale"], "true")
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.post(body, 1).json["results"], ["1"])

    def test_repeated(self) -> None:
        """With an Idempotency-Key a request counts once, at whichever node."""
        first = self.post([INCR], idempotency_key="a", kvs_acks="3")
        self.assertEqual(first.headers["kvs-acks"], "3/3")
        for at in range(4):
            again = self.post([INCR], at, idempotency_key="a")
            self.assertEqual(again.json["results"], [1])
            self.assertEqual(again.headers["kvs-repeated"], "true")
        self.assertEqual(self.post([["DECR", "n"]], idempotency_key="a").status, 422)
        long = [["SADD", "s", "x" * 300], ["SMEMBERS", "s"]]
        self.post(long, REPLICA, idempotency_key="b")
        self.assertIsNone(self.post(long, REPLICA, idempotency_key="b").json["results"])

    def test_repeated_with_another_token(self) -> None:
        """Neither the token nor the limits of a node make it another request."""
        found = []
        for at, limit in (PROXY, 1000), (REPLICA, 2000):
            token = AccessToken("app", frozenset({"read", "write"}), "", limit)
            step = Step([(b"incr", [b"n"], 0)], limit, token=token)
            running = self.node(at).http_steps.run(
                StepPlan(step, ["n"], StepKind.MERGES),
                (),
                EMPTY_PAYLOAD,
                RequestOptions(id="once"),
            )
            result, _ = self.cluster.wait(ensureDeferred(running))
            assert isinstance(result, WriteOutcome), result
            found.append(result.repeated)
        self.assertEqual(found, [False, True])

    def test_conditions(self) -> None:
        """They may name any keys; a refusal names the key, and has its ETag."""
        new = {"commands": [INCR], "if_none_match": {"n": "*"}}
        self.assertEqual(self.post(new).status, 200)
        refused = self.post(new)
        self.assertEqual((refused.status, refused.json["msg"][:4]), (412, "'n':"))
        etag = refused.headers["etag"].strip('"')
        other = {"commands": [["INCR", "other"], INCR], "if_match": {"n": etag}}
        self.assertEqual(self.post(other).json["results"], [1, 2])
        self.assertEqual(self.post(other).status, 412)
        self.assertEqual(self.post([INCR], if_match=f'"{etag}"').status, 400)

    def test_bad_requests(self) -> None:
        """The error names the cause."""
        for body, words in (
            ({}, "missing required field `commands`"),
            ([], "length >= 1"),
            ([[]], "$.commands[0]"),
            (["INCR n"], "Expected `array`"),
            ([["INCR", None]], "$.commands[0][1]"),
            ([["INCR", {"base64": "?"}]], "base64"),
            ([INCR, ["SWAPDB", "k"]], "commands[1]: unknown command 'SWAPDB'"),
            ([["EVAL", "return 1", 0]], "unknown command"),
            ([["INCR", {"base64": "/w=="}]], "not valid UTF-8"),
            ([["WATCH", "k"]], "unknown command"),
            ([["INCR"]], "wrong number of arguments"),
            ([["INCR", "update_view"]], "reserved"),
            ([["INCRBY", "n", "x"]], "commands[0]: value is not an integer"),
            ([["SADD", "s", "x" * (2**22 + 1)]], "the limit is 4194304"),
            ([["SADD", "s", *range(WORDS_MAX)]], f"the limit is {WORDS_MAX}"),
            ([INCR] * (COMMANDS_MAX + 1), f"<= {COMMANDS_MAX}"),
            ({"commands": [INCR], "if_match": {"n": None}}, "Expected `str`"),
            ({"commands": [INCR], "if": {}}, "unknown field"),
        ):
            answer = self.post(body)
            self.assertIn(answer.status, (400, 413))
            self.assertIn(words, answer.json["msg"])
        self.assertEqual(self.exported(REPLICA), {})
