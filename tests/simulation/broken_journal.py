"""Ways to break R55 that histories notice, and to undo the repairs that they led to."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    named = test and f"tests.protocol.test_journal.{test}"
    return Mutation("R55", says, ((old, new),), test=named, early=True)


JOURNAL = (
    _broken(
        "a start ignores the journal",
        "self._replay(_expanded(self._journal.left, self._replica))",
        "pass",
    ),
    _broken(
        "the payload of an early answer names its write",
        "payload=accepted.request.payload,",
        "payload=Payload(early, accepted.request.payload.lamport),",
    ),
    _broken(
        "only gossip commits promised writes",
        "callLater(self._delay_s, self._commit_now)",
        "callLater(60, self._commit_now)",
    ),
    _broken(
        "a read ignores that its replica lacks early writes",
        "not seen or leq(seen, self._showable(site))",
        "True",
    ),
    _broken(
        "connections stay open after a loss",
        "open_session(self._abort_all)",
        "open_session(lambda: None)",
    ),
    _broken(
        "commands go on without early writes that cannot be committed",
        "            raise result.error\n        if leq(self.vector, seen):",
        "            return\n        if leq(self.vector, seen):",
        "FullDiskTests.test_reads_that_settle",
    ),
    _broken(
        "at a full disk, a long read misses early writes",
        "if early.is_stranded(request.options.site):",
        "if False:",
        "FullDiskTests.test_long_read",
    ),
    _broken(
        "the last record of a journal may have any length",
        "0 < length == len(body)",
        "length",
        "PowerCutTests.test_wrong_length",
    ),
)
