"""
``twistd`` with the next release, as a test imagines it.

It speaks one more protocol version, which has one more message.  Today's program would
refuse that message, so it may be sent only when all members have been updated.
"""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger
from twisted.scripts.twistd import run

from twisted_kvs.core.formats import protocol
from twisted_kvs.core.messages import peer as messages

protocol.PROTOCOL_VERSION += 1  # Before other modules read it.


class Greeting(messages.Hello, frozen=True, tag=True):
    """The new message."""


vars(messages)["PeerRequest"] |= Greeting

from twisted_kvs.node import Node  # noqa: E402  # reads the above
from twisted_kvs.requests.from_peers.gossip import IncomingHellos  # noqa: E402  # reads it

log = Logger("next_release")
beat, register = Node.beat, IncomingHellos.register


def greet(node: Node) -> None:
    """Send the new message to all members as soon as the cluster's version has it."""
    beat(node)
    if node.protocol.version == protocol.PROTOCOL_VERSION:
        for peer in node.members.alive() - {node.me}:
            greeting = Greeting(node.replication.messenger.header())
            asked = node.replication.messenger.ask(
                peer, greeting, connect_s=1, total_s=1
            )
            ensureDeferred(asked).addErrback(lambda _: None)


def register_greeting(hellos: IncomingHellos, answerers: Any) -> None:
    """Answer the new message as a ``Hello``, and say so."""

    def answer(asker: Any, greeting: Greeting) -> Any:
        log.info("greeted by {sender}", sender=asker.name)
        return hellos._answer(asker, greeting)

    register(hellos, answerers)
    answerers.add(Greeting, answer)


setattr(Node, "beat", greet)  # noqa: B010  # mypy forbids to assign methods
setattr(IncomingHellos, "register", register_greeting)  # noqa: B010  # as above
run()
