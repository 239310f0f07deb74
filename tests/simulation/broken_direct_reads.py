"""Ways to break the rules for direct reads (R54) and forwarded SETs (R59)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str) -> Mutation:
    named = f"tests.resp.test_direct_reads.{test}"
    return Mutation("R54", says, ((old, new),), test=named)


DIRECT_READS = (
    _broken(
        "a former primary answers a direct read",
        "self.primary_order.of(site).is_primary and ",
        "",
        "DeclineTests.test_no_longer_the_primary",
    ),
    _broken(
        "a direct read does not name the writes that its node has",
        "join(past.vector, self.replica_set.to_read_at(primary))",
        "past.vector",
        "DeclineTests.test_primary_lacks_a_write",
    ),
    _broken(
        "the session forgets a direct read",
        "self.learn(self._replica.durable.expand(Payload(answer.vector, ",
        "bool(self._replica.durable.expand(Payload(answer.vector, ",
        "AnswerTests.test_session",
    ),
    _broken(
        "a GET of a majority key is a direct read",
        " if self._door.is_plain(key) else None",
        "",
        "DeclineTests.test_majority_keys",
    ),
    Mutation(
        "R59",
        "a locked key holds up the forwarded SETs of other clients",
        (("is_first_forward and request.is_plain_set", "False"),),
        test="tests.resp.test_forwarded_sets.ForwardedSetTests.test_locked_key",
    ),
)
