"""
Checks that a consumer group delivers each entry of a stream once, and loses none.

* The stream has each entry whose ``XADD`` succeeded, once, under an id of its own.
* Each entry is delivered, and stays pending until a consumer acknowledges it.
* ``XREADGROUP`` delivers no entry twice, unless a fault excuses that.

``docs/reference/streams.md`` makes these promises.  The checker judges the recorded
calls of clients.  It identifies an entry by its id.  The last calls of a stream read
its undelivered entries, list its pending entries and all its entries, and remove the
stream or its consumer group.

Rule: R50, consumer groups.
"""

from __future__ import annotations

from collections import Counter

from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.model.jobs import Act, QueueCall, ids_in

from .queues import QueueChecks


class ConsumerGroupChecks(QueueChecks):
    """
    Judges the calls of one stream.  The faults that excuse a second pop of a job also
    excuse a second delivery of an entry.
    """

    def check(self) -> None:
        *_, pending, listing, removal = self._calls
        for call in self._calls_with(Act.PUSH, Act.POP, Act.CLAIM, Act.ACK):
            if not call.error.startswith("NOGROUP"):
                self._check_no_error(call)
        removals = [
            clear for clear in self._calls_with(Act.CLEAR) if clear is not removal
        ]
        if listing.key in self._evicted_at or any(
            clear.commands[0][0] == b"DEL" for clear in removals
        ):
            return
        self._check_ids(listing)
        self._check_one_entry(listing)
        if not removals:
            self._check_deliveries(ids_in(listing), set(ids_in(pending)))

    def _demand_of_entry(
        self,
        part: str,
        holds: object,
        entry: str,
        what: str,
        excuse: Cause | None = None,
    ) -> None:
        excuse = excuse or self._log.early_answers.loss(self._calls[-1].key, entry)
        self._demand(f"groups, {part}", holds, excuse, f"{entry} {what}", *self._calls)

    def _check_ids(self, listing: QueueCall) -> None:
        """Check that the stream has each acknowledged entry, under an id of its own."""
        added = Counter(
            [one for call in self._calls_with(Act.PUSH) for one in ids_in(call)]
        )
        stored = Counter(ids_in(listing))
        for entry in added | stored:
            self._demand_of_entry("none skipped", stored[entry], entry, "is lost")
            is_unique = max(added[entry], stored[entry]) == 1
            self._demand_of_entry("ids", is_unique, entry, "is the id of two entries")

    def _check_one_entry(self, listing: QueueCall) -> None:
        """Check that no ``XADD`` has added two entries; contents are unique."""
        entries = listing.reply if isinstance(listing.reply, list) else []
        contents = Counter(fields[-1] for _, fields in entries)
        for push in self._calls_with(Act.PUSH):
            is_once = contents[push.commands[0][-1]] < 2
            self._demand("groups, one copy", is_once, None, push, listing)

    def _check_deliveries(self, entries: list[str], pending: set[str]) -> None:
        no_group = self._log.early_answers.loss(self._calls[-1].key, "CREATE")
        for entry in entries:
            reads, claims, acks = (
                [call for call in self._calls_with(act) if entry in ids_in(call)]
                for act in (Act.POP, Act.CLAIM, Act.ACK)
            )
            # An entry whose reply was lost is only pending.
            was_sent = reads or claims or entry in pending
            self._demand_of_entry(
                "none skipped", was_sent, entry, "was never delivered", no_group
            )
            if not acks:
                problem = "is neither acknowledged nor pending"
                self._demand_of_entry(
                    "pending", entry in pending, entry, problem, no_group
                )
            if reads:
                excuse = self._excuse_for_redelivery(
                    min(reads, key=lambda one: one.ended)
                )
                problem = "was delivered twice"
                self._demand_of_entry("once", len(reads) == 1, entry, problem, excuse)
                is_acked = any(ack.reply == len(ids_in(ack)) for ack in acks)
                if is_acked and not (claims or self._has_unseen_claim()):
                    problem = "was acknowledged, and is pending"
                    self._demand_of_entry(
                        "once", entry not in pending, entry, problem, excuse
                    )

    def _has_unseen_claim(self) -> bool:
        """Return whether a claim may have taken entries that no reply shows."""
        return any(
            not c.answered or self._excuse_for_repeat(c)
            for c in self._calls_with(Act.CLAIM)
        )

    def _excuse_for_redelivery(self, read: QueueCall) -> Cause | None:
        """
        Return a fault that may have kept a later primary from learning of a delivery,
        or has killed the consumer's node before it could confirm the reply.
        """
        writes = self._log.stream_writes.get(read.key, [])
        later = sorted({node for at, node in writes if at >= read.sent})
        nodes = {read.node, *later}
        until = self._stored_by(read.ended, nodes)
        killed = self._faults.find((Cause.KILL,), read.ended, until, read.node)
        faults = self._faults_hiding_pop(read.sent, read.ended, nodes, later)
        return next(filter(None, faults), killed)
