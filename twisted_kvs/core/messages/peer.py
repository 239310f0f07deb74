"""
Messages between nodes; those that carry requests of clients are in ``forwards``.

Peer messages are msgspec Structs: the decoder checks each field against its annotation,
so a decoded message has valid types and ranges.  A node ignores fields that it does not
know.  So a new field has a default and may be ignored, or it is used only if the
cluster's protocol version (R29) allows it.

Requests and their answers; any request can also be answered by ``Refused``::

    Hello     -> HelloAnswer       Push    -> PushAnswer
    Exchange  -> ExchangeAnswer    Forward -> Forwarded
    Pull      -> PullAnswer        Tell    -> TellAnswer
    NextPart  -> PartAnswer        ForwardGets -> Forwarded
    Publish   -> PublishAnswer     CountSubscribers -> SubscriberCounts
    Join      -> JoinAnswer
"""

from __future__ import annotations

import enum
from typing import Annotated, TypeAlias

import msgspec

from twisted_kvs.core.causality import Actor, Name
from twisted_kvs.core.cluster.view import Member, ReplicaCount
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.protocol import PROTOCOL_MIN, Protocol
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import Cuts, Natural, PeerMessage, WireVector

from .forwards import Forward, Forwarded, ForwardGets
from .requests import Executed

MESSAGE_BYTES_MAX = 2 * VALUE_BYTES_MAX + 4 * 2**20
"""Limit for one peer message, packed and unpacked.  Parts of deltas (R7) and batches of
pushes (R8) have one large value at most, the reply to a step two."""
AWAITED_MAX = 1024
RequestIds: TypeAlias = Annotated[list[str], msgspec.Meta(max_length=AWAITED_MAX)]


class Standing(enum.IntEnum):
    """How far a node has caught up (R15)."""

    LAGGING = 0
    """Has not caught up: forwards requests to a replica that serves."""
    PROVISIONAL = 1
    """Found no replica that serves: answers by itself, flagged stale."""
    SERVING = 2
    """Has caught up, normally by a complete delta from a replica that serves."""


class RedisAddress(
    msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True
):
    """How Redis clients reach a node (R23)."""

    name: Name | None = None
    """Host and port; None if the node knows none that it could tell."""
    announced: bool = False
    """Whether the operator has set them, for all clients."""
    plain: bool = True
    """Whether the port speaks plain text."""
    tls: bool = False


class Header(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """State of the sender at one instant.  What it says about writes is durable."""

    actor: Actor
    """The sender's actor; its name and boot id are in the signed envelope."""
    lamport: Natural
    """The sender's L (R18)."""
    standing: Standing
    holds_all: bool
    """False for a proxy: its VV names only its own writes (R13)."""
    digest: Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
    """Hash of (VV, view, K, retired actors).  Equal hashes: there is nothing to
    exchange."""
    live_hash: Annotated[int, msgspec.Meta(ge=0)] | None
    """Checksum of R17.  None while it means nothing: at a proxy, or while a stage is
    folded."""
    ages_ms: dict[Name, Natural]
    """How long ago the sender heard of each member, milliseconds."""
    retired: Annotated[str, msgspec.Meta(max_length=16)] = ""
    """The generation of retired actors that the sender uses (R20)."""
    whole: bool = True
    """False while the sender lacks own writes that it dropped (R15).  Its VV alone is
    then no report (R12)."""
    log: Annotated[str, msgspec.Meta(max_length=16)] = ""
    """``Retired.log`` of the sender."""
    wall_us: Natural
    """The sender's wall clock, microseconds since the epoch."""
    speaks: Protocol = PROTOCOL_MIN
    """The newest protocol version that the sender knows (R29)."""
    protocol: Protocol = PROTOCOL_MIN
    """The protocol version that the sender's cluster has agreed on."""
    place: Natural = 0
    """The sender's place in the queue of those that decide conditions (R23)."""
    uses: Natural = 0
    """The protocol version that the sender uses, agreed or assumed (R29)."""
    redis: RedisAddress | None = None
    """None if the sender has no port for Redis clients, or is about to close it."""
    release: Annotated[str, msgspec.Meta(max_length=32)] = ""
    """Of the sender's program."""
    auth: Annotated[bytes, msgspec.Meta(max_length=16)] | None = None
    """Stands for the secrets in the sender's auth file, see ``Secrets.marks``; empty if
    its clients need no token.  From protocol version 6 on."""


class Vectors(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """What an exchange compares when the digests differ."""

    vv: WireVector
    clock: WireVector
    view: dict[Name, Member]
    replica_count: ReplicaCount | None
    """None if the sender has no view."""
    retired: bytes = b""
    """All generations that the sender knows; empty if the receiver knows the same
    (R20)."""
    dropped: WireVector = {}
    """Own writes that the sender has dropped (R15).  Its vectors are a report only for
    a node that has these, too (R12)."""
    cuts: Cuts = {}
    """Where the sender has given up writes (R28)."""


class Delta(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """The answer to a pull: the whole delta or its first part (R7)."""

    base: WireVector
    """The delta may only be applied if the receiver's VV covers this."""
    claim: WireVector
    """What the receiver's VV covers after the whole delta was applied."""
    lamport: Natural
    standing: Standing
    """Standing of the sender when it took the snapshot."""
    versions: list[Version]
    session: Natural = 0
    """Number to request the next part with; 0: this is the whole delta."""
    floor: WireVector = {}
    """Below this the sender has forgotten pasts and dropped seals (R10, R11)."""
    full: bool = False
    """Whether this is a full join (R10): then the parts also list the dots of all
    versions that are live at the sender.  Only with a session."""
    executed: list[Executed] = []
    """The requests that made writes which the claim covers and the base does not."""
    cuts: Cuts = {}
    """Where the sender has given up writes (R28); its claim covers these."""


class Hello(PeerMessage, frozen=True, tag="Hello"):
    """Opens an exchange by comparing digests.  Also serves as a probe."""

    header: Header
    # Nodes that speak only protocol version 5 ignore the rest.
    takes_over: bool = False
    """Whether the sender wants to become the primary (R38)."""
    awaits: RequestIds = []
    """Requests that the sender has forwarded, and whose answers it waits for (R30)."""


class HelloAnswer(PeerMessage, frozen=True, tag="HelloAnswer"):
    """Answers Hello."""

    header: Header
    vectors: Vectors | None
    """None if the digests are equal."""
    objects: bool = False
    """Whether the asker must not become the primary yet (R38)."""
    works_on: RequestIds = []
    """Those of the awaited requests that the sender has got and not answered yet."""


class Exchange(PeerMessage, frozen=True, kw_only=True, tag="Exchange"):
    """Second step of an exchange: gives a delta and asks for one (R19)."""

    header: Header
    vectors: Vectors
    delta: Delta | None
    """What the receiver lacks, if it fits into one part."""
    pull_me: bool = False
    """What the receiver lacks does not fit into one part: the receiver should pull
    it."""
    one_part: bool = False
    """The sender is receiving a delta in parts; another one must fit into one part."""
    wants: bool = True
    """False if the sender takes no delta: a proxy never pulls."""


class ExchangeAnswer(PeerMessage, frozen=True, kw_only=True, tag="ExchangeAnswer"):
    """Answers Exchange when the delta that came with it is durable."""

    header: Header
    vectors: Vectors
    delta: Delta | None
    """What the asker lacks, or the first part of it.  None if the asker takes no delta,
    or if several parts are needed and cannot be sent now."""


class Pull(PeerMessage, frozen=True, kw_only=True, tag="Pull"):
    """Asks for a delta without waiting for gossip (R7, R14)."""

    header: Header
    base: WireVector
    one_part: bool = False
    staged: WireVector = {}
    """Not needed, although ``base`` does not cover it: the asker has received it from
    an earlier snapshot."""


class PullAnswer(PeerMessage, frozen=True, tag="PullAnswer"):
    """Answers Pull."""

    header: Header
    delta: Delta | None
    """None if only one part was asked for and the delta does not fit into it."""


class NextPart(PeerMessage, frozen=True, kw_only=True, tag="NextPart"):
    """
    Asks for part ``index`` (from 1) of a delta in parts.

    The part that was sent last may be asked for again.
    """

    session: Natural
    index: Natural


class PartAnswer(PeerMessage, frozen=True, kw_only=True, tag="PartAnswer"):
    """Answers NextPart."""

    versions: list[Version]
    more: bool
    live: LiveDots = {}
    """Of a full join: dots of versions that are live at the sender, each in one part
    only (R10)."""


class Push(PeerMessage, frozen=True, kw_only=True, tag="Push"):
    """New writes of the sender, without gaps within an actor (R8)."""

    lamport: Natural
    versions: list[Version]
    executed: list[Executed] = []
    """The requests that made these versions."""
    cuts: Natural = 0
    """``cuts_id`` of the sender's cuts (R28)."""


class PushAnswer(PeerMessage, frozen=True, tag="PushAnswer"):
    """Answers Push when the accepted versions are durable."""

    vv: WireVector
    """The receiver's VV, restricted to the actors in the push."""


class Tell(PeerMessage, frozen=True, kw_only=True, tag="Tell"):
    """Sends a view change to every member that was found alive (``update_view``)."""

    header: Header
    view: dict[Name, Member]
    replica_count: ReplicaCount
    dead: list[Name]
    """Members that were found dead.  Roles change at once."""


class TellAnswer(PeerMessage, frozen=True, tag="TellAnswer"):
    """Answers Tell."""

    header: Header


class Join(PeerMessage, frozen=True, tag="Join"):
    """Asks a member to add the sender (R37)."""

    header: Header


class JoinAnswer(PeerMessage, frozen=True, tag="JoinAnswer"):
    """Answers Join after the new view was sent to the members, and so to the asker."""

    header: Header


class Publish(PeerMessage, frozen=True, kw_only=True, tag="Publish"):
    """Messages that clients have published (R36)."""

    number: Natural
    """Grows with each batch that the sender's process sends."""
    messages: list[tuple[bytes, bytes]]
    """Channels and texts."""
    vector: WireVector
    """Covers what the Redis clients of the sender have seen or written."""
    lamport: Natural


class PublishAnswer(PeerMessage, frozen=True, tag="PublishAnswer"):
    """Answers Publish when the subscribers have been sent its messages."""

    counts: list[Natural]
    """How many have got each message; empty if the batch was dropped."""


class CountSubscribers(PeerMessage, frozen=True, kw_only=True, tag="CountSubscribers"):
    """Asks which channels have subscribers (R36)."""

    names: list[bytes] = []
    """Only these; empty: all."""
    matching: bytes = b"*"
    """Only those that this pattern matches."""
    of_patterns: bool = False
    """Whether it asks for patterns instead."""


class SubscriberCounts(PeerMessage, frozen=True, tag="SubscriberCounts"):
    """Answers CountSubscribers."""

    counts: dict[bytes, Natural]
    complete: bool = True
    """False if the names would not fit."""


NOT_SERVING = 421
"""The asking peer should try another node.  Not 503: the peer would take it for
overload, and for the whole cluster if no other replica is left."""
NOT_PRIMARY = 409
"""The same, for a request that needs the primary (R23)."""
DAMAGED_VALUE = "has a damaged value"
"""Ends the message of a refusal whose status is also that of an internal error."""


class Refused(PeerMessage, frozen=True, tag="Refused"):
    """The peer refuses a request."""

    status: Annotated[int, msgspec.Meta(ge=400, le=599)]
    """410 removed, 421 not serving, 409 another replica decides (R23), 503 overloaded,
    507 disk full, 400 invalid."""
    message: str


PeerRequest: TypeAlias = (
    Hello
    | Exchange
    | Pull
    | NextPart
    | Push
    | Forward
    | ForwardGets
    | Tell
    | Join
    | Publish
    | CountSubscribers
)
PeerAnswer: TypeAlias = (
    HelloAnswer
    | ExchangeAnswer
    | PullAnswer
    | PartAnswer
    | PushAnswer
    | Forwarded
    | TellAnswer
    | JoinAnswer
    | PublishAnswer
    | SubscriberCounts
    | Refused
)
