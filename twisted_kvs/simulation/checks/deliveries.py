"""
Checks that a subscriber gets each pub/sub message at most once, and in order.

``docs/reference/pubsub.md`` makes these promises.  Every message has a unique text.  No
fault excuses a message that comes twice, out of the order in which its node published
it, or although its command has failed.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

from twisted_kvs.simulation.model.linearizability import RaceCall
from twisted_kvs.simulation.world.redis_client import RefusedCommand


@dataclass(slots=True)
class Message:
    """One message, and the call that publishes it."""

    text: str
    call: RaceCall
    origin: int
    """The boot id of the process at which it is published; subscribers must agree on
    the order of one process's messages."""
    client: int
    number: int
    """Its number among the messages of its client."""
    key: str | None = None
    """The key, if any, that its client has set to its text before publishing.
    Subscribers must see that write."""
    is_awaited: bool = False
    """Whether the reply to PUBLISH promises that all subscribers have the message."""

    @property
    def has_failed(self) -> bool:
        """Whether its command got an error, or its transaction was aborted."""
        reply = self.call.reply
        is_nil = reply is None and self.call.answered < float("inf")
        return is_nil or isinstance(reply, RefusedCommand)

    @property
    def count(self) -> object:
        """The reply to PUBLISH, which is the last command of a transaction."""
        reply = self.call.reply
        return reply[-1] if isinstance(reply, list) else reply

    def is_before(self, other: Message) -> bool:
        """Return whether every subscriber must get this message before ``other``."""
        if self.client == other.client:
            return self.number < other.number
        is_ordered = self.is_awaited or self.origin == other.origin
        return is_ordered and self.call.answered < other.call.sent


def demand_once_in_order(
    messages: Mapping[str, Message], received: Iterable[Sequence[str]]
) -> None:
    """
    Check that subscribers got only published messages, at most once and in order.

    :param received: the texts that each subscription has got.
    :raises AssertionError: if a message is wrong, repeated, or out of order.
    """
    pairs: set[tuple[str, str]] = set()
    for texts in received:
        for text in texts:
            assert text in messages, f"{text!r} was never published"
            assert texts.count(text) == 1, f"{text!r} came twice: {texts}"
            assert not messages[text].has_failed, f"came from {messages[text].call}"
        for first, second in combinations([messages[text] for text in texts], 2):
            assert not second.is_before(first), (
                f"{first.text!r} has overtaken {second.text!r}: {texts}"
            )
            if first.origin == second.origin:
                assert (second.text, first.text) not in pairs, (
                    f"subscribers got {first.text!r} and {second.text!r} in both orders"
                )
                pairs.add((first.text, second.text))
