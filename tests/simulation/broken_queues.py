"""Ways to break the rules for lists, pops and blocked clients (R42 to R44)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_CLOSED = "tests.resp.test_closed_connections.PopTests"


def _broken(
    rule: str, says: str, old: str, new: str, *, sites: bool = False, test: str = ""
) -> Mutation:
    return Mutation(rule, says, ((old, new),), test, sites=sites, queues=True)


QUEUES = (
    Mutation(
        "R44",
        "a client counts as blocked before its first try",
        (
            (
                "client.interrupt = self.interrupt",
                "client.interrupt, client.is_blocked = self.interrupt, True",
            ),
        ),
        test="tests.resp.test_newer_commands.BlockedTests.test_counted_when_blocked",
    ),
    Mutation(
        "R44",
        "a blocked client gets what has expired during the request",
        (("self.store_view.node.wall_us()", "self.store_view.wall_us"),),
        test="tests.resp.test_newer_commands.BlockedTests.test_expired_meanwhile",
    ),
    _broken(
        "R42",
        "a join drops the elements that a sibling has not seen",
        "one.history.unseen(name)]",
        "max([s.history.unseen(name) for s in states])]",
        test="tests.web.test_sequences.LongListTests.test_concurrent_pushes",
    ),
    _broken(
        "R42",
        "a join forgets that a sibling has emptied a lane",
        "one.history.unseen(name)]",
        "one.history.unseen(name) * (name in lanes)]",
        sites=True,
    ),
    _broken(
        "R42",
        "lanes follow each other, whatever the positions of their elements",
        "heapq.merge(*parts, reverse=reverse)",
        "(one for part in parts for one in part)",
    ),
    _broken(
        "R42",
        "a pop seals a row that has further elements",
        "overlaps(before, numbers) and not overlaps(lane.runs, numbers)",
        "overlaps(before, numbers)",
    ),
    _broken(
        "R42",
        "the sweeper seals rows that are in use",
        "is_named = overlaps(runs, numbers)",
        "is_named = overlaps([], numbers)",
    ),
    _broken(
        "R42",
        "the sweeper does not visit a deleted list",
        "is_sequence:\n                    self._note(rows_of(version.key), vv)",
        "is_sequence:",
    ),
    Mutation(
        "R42",
        "a sibling that has forgotten a lane removes later pushes to it",
        (("or one.history.has_seen(last_push)", "or last_push"),),
        test="tests.core.crdt.test_lanes.LaneTests.test_pushes_to_a_forgotten_lane",
    ),
    Mutation(
        "R42",
        "the writer horizon hides the pushes of a stale node",
        (("if one.history.horizon and not are_kin:", "if False:"),),
        test="tests.core.crdt.test_lanes.LaneTests.test_pushes_of_a_lone_node",
    ),
    Mutation(
        "R43",
        "a receipt survives a confirmation that has overtaken it",
        (("if derived and all(key.startswith(", "if False and all(key.startswith("),),
        test="tests.resp.test_queues.ReceiptTests.test_an_early_confirmation",
    ),
    _broken(
        "R43",
        "the primary of each site pops",
        "if not self._store_view.pops.may_pop:",
        "if False:",
        sites=True,
    ),
    _broken(
        "R43",
        "a pop writes no receipt",
        "keyspace.pops.keep_receipt(key, sequence.draft, Receipt(contents, left))",
        "pass",
    ),
    _broken(
        "R43",
        "a pop is confirmed although its connection is gone",
        "misses_reply or self.has_left()",
        "self.has_left()",
    ),
    _broken(
        "R43",
        "a pop is confirmed although only a balancer has taken its reply",
        "replies = self._deliveries.probe(replies, self._read_on)",
        "pass",
        test=f"{_CLOSED}.test_behind_a_balancer",
    ),
    _broken(
        "R43",
        "a pop is undone although its client wants no reply",
        "self.is_lost and not self.output.unwanted",
        "self.is_lost",
        test=f"{_CLOSED}.test_without_replies",
    ),
    _broken(
        "R44",
        "a pop that has not waited ends the pipeline of a closed connection",
        "isinstance(outcome, ClientLeft) and self._has_waited()",
        "isinstance(outcome, ClientLeft)",
        test=f"{_CLOSED}.test_behind_a_pop_that_need_not_block",
    ),
    Mutation(
        "R43",
        "a pop is undone while a retry may still fetch its element",
        (("receipt.repeatable and now - since < REPEATED_S", "False"),),
        test="tests.web.test_sequences.LostAnswerTests.test_an_idempotency_key",
    ),
    Mutation(
        "R43",
        "a node stops without confirming its last pops",
        (
            (
                "while self._answered and self._runtime.now() < until:",
                "while False:",
            ),
        ),
        test="tests.resp.test_queues.ReceiptTests"
        ".test_a_stop_behind_a_slow_confirmation",
    ),
    Mutation(
        "R43",
        "a node holds no receipt when the primary asks",
        (("if k in known or age < open_s", "if False"),),
        test="tests.resp.test_queues.ReceiptTests.test_a_late_confirmation",
    ),
    _broken(
        "R43",
        "an undone move leaves its element in both lists",
        "sequence.remove(found)\n    return bool(found)",
        "return bool(found)",
    ),
    _broken(
        "R44",
        "the client that blocked last is served first",
        "return list(self._queues.get(key, ()))",
        "return list(self._queues.get(key, ()))[::-1]",
    ),
    _broken(
        "R44",
        "a push at another site wakes no blocked client",
        "self.room.written(keys if commit.validate is None else None)",
        "pass",
        sites=True,
    ),
    Mutation(
        "R44",
        "a try takes an element for which older commands wait",
        (("room.defers(key, self.wait)", "False"),),
        test="tests.resp.test_queues.BlockingTests.test_a_busy_primary",
    ),
    Mutation(
        "R44",
        "a new primary does not learn how long clients have waited",
        (("Wait(self._ticket, waited_s,", "Wait(self._ticket, 0.0,"),),
        test="tests.resp.test_queues.BlockingTests.test_a_failover",
    ),
    _broken(
        "R44",
        "a command stays in the queue after its timeout",
        "(outcome := await self._try(StepKind.WRITES))",
        "(outcome := None)",
    ),
    _broken(
        "R42",
        "a push is placed by the clock alone",
        "max(distance + 1, int.from_bytes(tag[:STAMP_BYTES]))",
        "int.from_bytes(tag[:STAMP_BYTES])",
    ),
)
