"""
Answers the pushes by which peers send their new writes.

``PushReceiver`` applies a push.  This module adds what concerns the rest of the node.
It lets compaction keep pace with the pushed writes.  And while clients get keyspace
notifications here, it declines speculative pushes, which leave before their sender's
commit has ended: a notified client could read the key at the sender, and miss the
write.

Rule: R8, eager push.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import Deferred, ensureDeferred

from twisted_kvs.core.messages.peer import (
    PreloadedPush,
    Push,
    PushAnswer,
    Refused,
    SpeculativePush,
)
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.messaging.answerers import Answerers, Asker
from twisted_kvs.replication.pushes.receiver import PushReceiver
from twisted_kvs.requests.feed.events import KeyEvents


@dataclass(eq=False, repr=False)
class IncomingPushes:
    """Answers the three kinds of push."""

    push_receiver: PushReceiver
    compactor: Compactor
    events: KeyEvents

    def register(self, answerers: Answerers) -> None:
        """Answer ``Push`` and its subtypes."""
        answerers.add(Push, self._answer)
        answerers.add(SpeculativePush, self._answer_speculative)
        answerers.add(
            PreloadedPush,
            lambda asker, push: self.push_receiver.answer_preloaded(asker.name, push),
        )

    async def _answer(self, asker: Asker, push: Push) -> PushAnswer | Refused:
        keep_pace = self.compactor.keep_pace
        answer = await self.push_receiver.answer_push(asker.name, push, keep_pace)
        if self.events.has_readers and isinstance(answer, PushAnswer):
            return PushAnswer(answer.vv, declines=True)
        return answer

    def _answer_speculative(
        self, asker: Asker, push: SpeculativePush
    ) -> Deferred[PushAnswer | Refused]:
        # Decline while clients are notified of writes: such a client may next read the
        # key at the sender, which does not show the write yet.
        coroutine = self.push_receiver.answer_speculative(
            asker.name, push, is_welcome=not self.events.has_readers
        )
        answer = ensureDeferred(coroutine)
        self.compactor.keep_pace()
        return answer
