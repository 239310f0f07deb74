"""
Tells peers about the writes that this node has answered before their commit.

A primary answers ``SET a 1`` early.  A peer then compares version vectors with it, and
finds them equal, since they cover only durable writes.  The peer would conclude that it
has every acknowledged write, and serve the old value of ``a`` as fresh.  So the answers
to ``Hello`` and ``Pull`` carry a vector that covers such writes.

Rules: R25, staleness; R55, early answers.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from twisted_kvs.core.messages.peer import HelloAnswer, PullAnswer
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .at_primary import EarlyAnswers


@dataclass(eq=False, repr=False)
class AcknowledgedWrites:
    """Makes this node's answers to peers cover all writes that it has acknowledged."""

    runtime: Runtime
    committer: Committer
    early_answers: EarlyAnswers

    def cover_in_hello(self, answer: HelloAnswer) -> HelloAnswer:
        """Add a vector of the acknowledged, uncommitted writes to a gossip answer."""
        early_vv = self.early_answers.logged_vv
        return replace(answer, early=early_vv) if early_vv else answer

    async def cover_in_pull(self, make_answer: Callable[[], PullAnswer]) -> PullAnswer:
        """
        Commit the acknowledged writes, and only then make the answer: its delta has
        only durable writes, and the asker may need every acknowledged one.
        """
        if early_vv := self.early_answers.logged_vv:
            await self.committer.commit_within(self.runtime.settings.push_ack_s)
        return replace(make_answer(), early=early_vv)
