"""
Answers write requests before their commit (early answers), if that is safe.

Say that the primary answers ``INCR n`` with 5 before its commit, and then fails.  If
its successor ran the client's next ``INCR n`` without that write, it would answer 5
again.  So a request runs only on a state with the writes that its clients have seen,
and its versions come after them.

Every write passes here, so this module reads ``options.early`` without the calls of
``accepts_early`` and ``unsettled``: it is None unless the request accepts an early
answer, and else the writes that its clients have seen in such answers.

Rules: R3, write; R45, eviction; R48, ordered keys and ids; R55, early answers.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.messages.results import WriteOutcome
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.request import KeyRequest, Postponed

from .at_primary import LACKS_EARLY, EarlyAnswers


@define(eq=False, repr=False, slots=False)
class EarlyWriteAnswers:
    """Answers write requests before their commit, if they accept that."""

    _standing: OwnStanding
    _evictor: Evictor
    _early_answers: EarlyAnswers

    def skips_queue(self, request: KeyRequest) -> bool:
        """
        Whether a request runs at once: an early answer waits for no commit, so it gains
        nothing from batching.
        """
        return request.options.early is not None

    def check_seen(self, request: KeyRequest) -> None:
        """Raise ``Postponed`` if this node lacks writes that the clients have seen."""
        seen = request.options.early
        if seen and not self._early_answers.has(seen, request.options.placement.site):
            raise Postponed(LACKS_EARLY)

    def may_share(self, request: KeyRequest, other: KeyRequest) -> bool:
        """Whether two requests may share a batch: they are answered in the same way."""
        options, others = request.options, other.options
        if options.early is None:
            return others.early is None
        return (
            others.early is not None and options.placement.site == others.placement.site
        )

    def before_write(self, accepted: Accepted) -> None:
        """
        Count the rows that a write replaces as free for ``maxmemory``: after an early
        answer, the client may need that space before the commit.
        """
        if accepted.request.options.early is not None:
            self._evictor.count_freed_rows(accepted.values)

    def seen_by(self, request: KeyRequest) -> VersionVector:
        """Return the writes of early answers that a request's versions come after."""
        return request.options.early or EMPTY

    def answer_batch(
        self, batch: list[Accepted], records: list[Executed], *, fresh: bool
    ) -> bool:
        """
        Answer the requests of a batch whose versions are in memory; return False if
        they must wait for the commit.
        """
        # The first request decides: a request with commands shares no batch.
        first = batch[0]
        options = first.request.options
        if options.early is None:
            return False
        applied = self._early_answers.for_write(
            options.placement.site, is_allowed=not _needs_commit(first)
        )
        if not applied:
            return False
        for accepted, executed in zip(batch, records, strict=True):
            _answer(accepted, executed, applied, fresh=fresh)
        return True

    def answer_unchanged(self, accepted: Accepted, replies: list[bytes]) -> bool:
        """
        Answer steps that have changed nothing now; return False if the request must
        wait for the commit of the state that it has used.
        """
        if _needs_commit(accepted):
            return False
        applied = self._early_answers.applied_for(accepted.request.options)
        if not applied:
            return False
        accepted.replies = replies
        _answer(accepted, None, applied, fresh=self._standing.is_fresh)
        return True


def _needs_commit(accepted: Accepted) -> bool:
    """
    Whether a request's commands rule out an early answer: they have made an id that
    must never be made again, or have unblocked a client at another site.
    """
    return accepted.makes_ids or accepted.serves_other_sites


def _answer(
    accepted: Accepted, executed: Executed | None, early: WireVector, *, fresh: bool
) -> None:
    outcome = WriteOutcome(
        executed=executed,
        payload=accepted.request.payload,
        fresh=fresh,
        replies=accepted.replies,
        list_reads=accepted.list_reads,
        early=early,
    )
    accepted.result.callback(outcome)
