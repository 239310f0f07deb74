"""
Messages between nodes: gossip, replication, membership and pub/sub.  Those that carry
requests of clients are in ``forwards``.

VV is a node's version vector: the writes whose effect is in its store.  A *delta* is
the set of versions that one node has and another lacks.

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

from twisted_kvs.core.causality import Actor, Name, VersionVector, actor_name
from twisted_kvs.core.cluster.view import Member, ReplicaCount
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.protocol import PROTOCOL_MIN, Protocol
from twisted_kvs.core.settings import NO_EVICTION, Settings
from twisted_kvs.core.values import STORED_BYTES_MAX, VALUE_BYTES_MAX, Value
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import Cuts, Natural, PeerMessage, SiteName, WireVector

from .forwards import Forward, Forwarded, ForwardGets
from .requests import Executed, Ticket

MESSAGE_BYTES_MAX = 2 * VALUE_BYTES_MAX + 4 * 2**20
"""Limit for one peer message, packed and unpacked.  Parts of deltas (R7) and batches of
pushes (R8) have one large value at most, the reply to a Redis command two."""
READS_SENT_MAX = 50_000
"""Limit for the keys whose last read time one message reports to a peer, for LRU
eviction (R45)."""
AWAITED_MAX = 1024
RequestIds: TypeAlias = Annotated[list[str], msgspec.Meta(max_length=AWAITED_MAX)]


class Standing(enum.IntEnum):
    """The catch-up state of a node: lagging, provisional or serving (R15)."""

    LAGGING = 0
    """The node has not caught up, and forwards requests to a replica that has."""
    PROVISIONAL = 1
    """The node found no replica that has caught up, so it answers requests itself and
    flags the answers as stale."""
    SERVING = 2
    """The node has caught up, normally by pulling all missing writes from a replica
    that had caught up."""


class RedisAddress(
    msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True
):
    """How Redis clients reach a node (R23)."""

    name: Name | None = None
    """Host and port of the node's Redis port; None if the node knows no address that it
    could give to clients."""
    announced: bool = False
    """Whether the operator has configured this address of the node's Redis port, so
    that clients in any network may be sent to it."""
    plain: bool = True
    """Whether the Redis port accepts connections without TLS."""
    tls: bool = False


class Cap(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node's limit for keys and values, and its eviction policy (R45)."""

    bytes_max: Natural = 0
    policy: Annotated[str, msgspec.Meta(max_length=32)] = NO_EVICTION

    @classmethod
    def of(cls, settings: Settings) -> Cap | None:
        """
        Return the data size limit and eviction policy in a node's settings; None if the
        node has no limit.
        """
        size = settings.data_bytes_max
        return cls(size, settings.eviction_policy) if size else None

    def __str__(self) -> str:
        size = self.bytes_max
        return f"a cap of {size} bytes with {self.policy}" if size else "no cap"


class Bypass(msgspec.Struct, frozen=True, kw_only=True):
    """
    A record of the absent members for whose confirmation compaction no longer waits
    before it drops tombstones, because these take too much space (R45).
    """

    members: list[Name]
    had: WireVector
    """The version vector of the absent members' writes that this replica had when its
    compaction stopped waiting for them; their other writes count as late."""
    until_us: Natural
    """Wall-clock time of the last compaction that did not wait for absent members.
    Their late writes up to it are evicted: they might undo compacted deletes (R45)."""

    def writes_in(self, vv: VersionVector) -> VersionVector:
        """
        Return the part of a version vector that was written by the absent members whose
        confirmation compaction no longer awaits before it drops tombstones.
        """
        return {a: n for a, n in vv.items() if actor_name(a) in self.members}


class Header(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """
    The sender's state, sent with gossip and membership messages.  What it says about
    writes is on the sender's disk.
    """

    actor: Actor
    """The sender's actor (writer identity); its name and boot id are in the signed
    envelope."""
    lamport: Natural
    """The sender's Lamport counter, as in causal payloads (R18)."""
    standing: Standing
    holds_all: bool
    """Whether the sender replicates all keys.  False for a proxy, whose version vector
    names only its own writes (R13)."""
    digest: Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
    """Hash of the sender's version vector, view, replica count and retired actors.  If
    two nodes have equal digests, gossip has nothing to exchange."""
    live_hash: Annotated[int, msgspec.Meta(ge=0)] | None
    """Checksum of all versions that the sender stores, to detect diverged replicas
    (R17).  None while it means nothing: at a proxy, or while a multi-part delta is
    still being merged into the store."""
    ages_ms: dict[Name, Natural]
    """How long ago the sender heard of each member, milliseconds."""
    retired: Annotated[str, msgspec.Meta(max_length=16)] = ""
    """Names the set of retired actors (writer identities of ended processes) that the
    sender abbreviates to one entry in its version vectors (R20)."""
    whole: bool = True
    """False if the sender dropped its data to become a proxy, and still lacks writes
    that it made (R15).  Compaction must then not rely on its version vector alone
    (R12)."""
    log: Annotated[str, msgspec.Meta(max_length=16)] = ""
    """Hash of all generations of retired actors that the sender knows
    (``Retired.log``)."""
    wall_us: Natural
    """The sender's wall clock, microseconds since the epoch.  Compaction removes an
    expired value only when all members' clocks have passed its expiry."""
    speaks: Protocol = PROTOCOL_MIN
    """The newest protocol version that the sender knows (R29)."""
    protocol: Protocol = PROTOCOL_MIN
    """The protocol version that the sender's cluster has agreed on."""
    place: Natural = 0
    """The sender's place in the failover order, whose first replica is the primary; 0:
    it has none (R23)."""
    uses: Natural = 0
    """The protocol version that the sender uses, agreed or assumed (R29)."""
    redis: RedisAddress | None = None
    """The address at which Redis clients reach the sender; None if it has no Redis
    port, or is about to close it."""
    release: Annotated[str, msgspec.Meta(max_length=32)] = ""
    """The release number of the sender's program."""
    auth: Annotated[bytes, msgspec.Meta(max_length=16)] | None = None
    """A keyed hash of the secrets in the sender's auth file (``Secrets.marks``), to
    detect differing files; empty if its clients need no token.  From protocol version 6
    on."""
    site: SiteName = ""
    """The name of the sender's site; empty if it has none (R39)."""
    cap: Cap | None = None
    """The sender's data size limit and eviction policy, to detect differing settings;
    None: it has no limit."""
    bypass: Bypass | None = None
    """The absent members without which the sender compacts its tombstones (R45)."""
    lag_ms: Natural = 0
    """The sender's event loop lag in milliseconds, so that the receiver does not
    mistake slow answers under load for network distance (R40)."""
    doubled: tuple[Name, ...] = ()
    """The members under whose address the sender has lately got messages from two
    different processes (R28)."""


class Vectors(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """
    A node's version vectors and view, which a gossip exchange compares when the digests
    of the two nodes differ.
    """

    vv: WireVector
    clock: WireVector
    view: dict[Name, Member]
    replica_count: ReplicaCount | None
    """The replication factor K as the sender knows it; None if the sender has no
    view."""
    retired: bytes = b""
    """All generations of retired actors, encoded, that the sender knows; empty if the
    receiver knows the same (R20)."""
    dropped: WireVector = {}
    """The version vector of the writes that the sender made, and dropped with its data
    when it turned from replica to proxy (R15).  A receiver may use the sender's vectors
    for compaction only if it has these writes, too (R12)."""
    cuts: Cuts = {}
    """The lost writes (on no member's disk) that the sender has stopped waiting for:
    for each actor, the last counter before them.  Nodes exchange data only if they
    agree on these (R28)."""


class Delta(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """
    An anti-entropy transfer: the versions that the receiver lacks, or the first part of
    them (R7).
    """

    base: WireVector
    """The version vector from which the delta starts; the receiver may apply the delta
    only if it has all these writes."""
    claim: WireVector
    """The version vector that the receiver covers once it has applied the whole
    delta."""
    lamport: Natural
    standing: Standing
    """Whether the sender had caught up itself when it made this anti-entropy delta."""
    versions: list[Version]
    session: Natural = 0
    """The id under which the receiver requests the further parts of a multi-part delta;
    0: this is the whole delta."""
    floor: WireVector = {}
    """The version vector below which the sender has compacted causal history and
    tombstones (R10, R11)."""
    full: bool = False
    """Whether this is a full join, for a receiver that may have missed compacted
    deletes: the parts then also list the dots of all the sender's live versions, and
    the receiver removes the others.  Only in a multi-part delta (R10)."""
    executed: list[Executed] = []
    """The records of the requests that made this delta's writes, so that the receiver
    recognises their retries (R22)."""
    cuts: Cuts = {}
    """The lost writes (on no member's disk) that the sender has stopped waiting for:
    for each actor, the last counter before them.  ``claim`` covers them, so the
    receiver applies the delta only if it agrees on them (R28)."""


class Hello(PeerMessage, frozen=True, tag="Hello"):
    """
    Opens a gossip exchange by comparing digests.  Also serves as a liveness probe.
    """

    header: Header
    # Nodes that speak only protocol version 5 ignore the rest.
    takes_over: bool = False
    """Whether the sender wants to become the primary (R38)."""
    awaits: RequestIds = []
    """The ids of requests that the sender has forwarded, and whose answers it waits for
    (R30)."""
    site: SiteName = ""
    """The site whose primary the sender wants to become; empty: the cluster (R39)."""
    fetches: bool = False
    """Whether the sender asks to be the one node of its site that now pulls a large
    batch of missing writes from another site, which saves bandwidth (R41)."""
    blocks: bool = False
    """Whether a long transaction or script is about to block the sender (R30)."""
    reads: Annotated[
        dict[Natural, Natural], msgspec.Meta(max_length=READS_SENT_MAX)
    ] = {}
    """When keys were last read, by their hashes, for LRU eviction (R45)."""


class HelloAnswer(PeerMessage, frozen=True, tag="HelloAnswer"):
    """Answers the first message of a gossip exchange, or a liveness probe."""

    header: Header
    vectors: Vectors | None
    """The peer's version vectors and view; None if gossip has nothing to exchange."""
    objects: bool = False
    """Whether the answering node objects to the asker becoming the primary now (R38),
    or to its fetching from another site (R41)."""
    works_on: RequestIds = []
    """The ids in ``Hello.awaits`` of forwarded requests that the answering node is
    still working on."""


class Exchange(PeerMessage, frozen=True, kw_only=True, tag="Exchange"):
    """
    Second message of a gossip exchange: sends the writes that the receiver lacks, and
    asks for those that the sender lacks (R19).
    """

    header: Header
    vectors: Vectors
    delta: Delta | None
    """The writes that the gossip partner lacks, if they fit into one message."""
    pull_me: bool = False
    """Whether the gossip partner should request the writes that it lacks with a
    separate ``Pull``, because they do not fit into this message."""
    one_part: bool = False
    """Whether the delta in the answer must fit into one message, because the sender is
    already receiving a multi-part delta."""
    wants: bool = True
    """Whether the sender wants the writes that it lacks; a proxy never does."""


class ExchangeAnswer(PeerMessage, frozen=True, kw_only=True, tag="ExchangeAnswer"):
    """
    Ends a gossip exchange; sent when the writes that came with ``Exchange`` are on
    disk.
    """

    header: Header
    vectors: Vectors
    delta: Delta | None
    """The writes that the asker lacks, or the first part of them.  None if the asker
    takes no delta, or if several parts are needed and cannot be sent now."""


class Pull(PeerMessage, frozen=True, kw_only=True, tag="Pull"):
    """
    Asks a peer for the writes that the sender lacks, without waiting for gossip (R7,
    R14).
    """

    header: Header
    base: WireVector
    one_part: bool = False
    staged: WireVector = {}
    """When an interrupted multi-part delta is resumed: the version vector of the writes
    that the asker has already received, and that can be left out."""


class PullAnswer(PeerMessage, frozen=True, tag="PullAnswer"):
    """Answers ``Pull`` with the writes that the asker lacks."""

    header: Header
    delta: Delta | None
    """The writes that the asker lacks, or their first part.  None if it asked for a
    single part and they do not fit."""
    dropped: WireVector = {}
    """The writes that the sender made and still lacks, having dropped its data when it
    turned from replica to proxy (R15).  From protocol version 6 on."""


class NextPart(PeerMessage, frozen=True, kw_only=True, tag="NextPart"):
    """
    Asks for part ``index`` (from 1) of a multi-part anti-entropy delta.

    The part that was sent last may be asked for again.
    """

    session: Natural
    index: Natural


class PartAnswer(PeerMessage, frozen=True, kw_only=True, tag="PartAnswer"):
    """Answers ``NextPart`` with one part of a multi-part delta."""

    versions: list[Version]
    more: bool
    live: LiveDots = {}
    """In a full resynchronisation: ids (dots) of versions that the sender still has.
    The receiver keeps these, and removes the others that the sender has seen.  Each dot
    is in one part only (R10)."""


class Push(PeerMessage, frozen=True, kw_only=True, tag="Push"):
    """
    Replicates the sender's new writes to another replica at once.  The counters of each
    actor have no gaps (R8).
    """

    lamport: Natural
    versions: list[Version]
    executed: list[Executed] = []
    """The records of the requests that made the pushed versions, so that the receiver
    recognises their retries (R22)."""
    cuts: Natural = 0
    """A hash (``cuts_id``) of the lost writes that the sender has stopped waiting for.
    The receiver takes the push only if it agrees on them: else the push could replace
    versions that its sender wrongly takes for lost (R28)."""


class PreloadedPush(Push, frozen=True, kw_only=True, tag="PreloadedPush"):
    """
    Replicates new writes to another replica, but leaves out the large values that were
    sent to it in advance (``Preload``).
    """

    tickets: dict[Natural, Natural] = {}
    """For each pushed version whose large value was sent in advance, by its index in
    the push: the random number (ticket) that names this value."""


class Preload(PeerMessage, frozen=True, tag="Preload"):
    """Sends a piece of a large value to a replica, before the value is written (R8)."""

    ticket: Natural
    """A random number that names the large value that is sent in advance; the later
    push of the write refers to the value by it."""
    key: str
    length: Annotated[int, msgspec.Meta(ge=1, le=STORED_BYTES_MAX)]
    position: Natural
    content: Value


class PreloadAnswer(PeerMessage, frozen=True, tag="PreloadAnswer"):
    """
    Acknowledges a piece of a large value that was sent to a replica ahead of its write;
    does not promise that the replica keeps the piece.
    """


class PushAnswer(PeerMessage, frozen=True, tag="PushAnswer"):
    """Acknowledges pushed writes, once the accepted versions are on disk."""

    vv: WireVector
    """Confirms replicated writes: the replica's version vector for their actors."""


class Tell(PeerMessage, frozen=True, kw_only=True, tag="Tell"):
    """Sends a view change to every member that was found alive (``update_view``)."""

    header: Header
    view: dict[Name, Member]
    replica_count: ReplicaCount
    dead: list[Name]
    """The members that did not answer the sender's liveness probe for a view change.
    The receiver believes them dead at once, which may turn proxies into replicas."""


class TellAnswer(PeerMessage, frozen=True, tag="TellAnswer"):
    """Acknowledges a view change that was sent with ``Tell``."""

    header: Header


class Join(PeerMessage, frozen=True, tag="Join"):
    """Asks a member (a seed) to add the sender to the cluster (R37)."""

    header: Header


class JoinAnswer(PeerMessage, frozen=True, tag="JoinAnswer"):
    """
    Confirms a node's request to join the cluster, after the new view was sent to all
    members, including that node.
    """

    header: Header


class Publish(PeerMessage, frozen=True, kw_only=True, tag="Publish"):
    """Carries a batch of pub/sub messages from Redis clients to another node (R36)."""

    number: Natural
    """The sequence number of this batch of pub/sub messages within the sender's
    process; the receiver drops duplicate and late batches by it."""
    messages: list[tuple[bytes, bytes]]
    """The pub/sub messages, each as channel and content."""
    vector: WireVector
    """The version vector of what the sender's Redis clients have read or written, so
    that subscribers can read these writes."""
    lamport: Natural


class PublishAnswer(PeerMessage, frozen=True, tag="PublishAnswer"):
    """
    Acknowledges a batch of pub/sub messages, after the receiving node has sent them to
    its subscribers.
    """

    counts: list[Natural]
    """For each pub/sub message sent to the node, how many of its subscriptions got it;
    empty if it dropped them as duplicate or late."""


class CountSubscribers(PeerMessage, frozen=True, kw_only=True, tag="CountSubscribers"):
    """Asks a node for the subscriber counts of its pub/sub channels (R36)."""

    names: list[bytes] = []
    """The pub/sub channels whose subscribers are to be counted; empty: all."""
    matching: bytes = b"*"
    """Count only the channels that match this glob pattern."""
    of_patterns: bool = False
    """Whether to count subscribers of patterns (PSUBSCRIBE), not of channels."""


class SubscriberCounts(PeerMessage, frozen=True, tag="SubscriberCounts"):
    """A node's number of subscribers for each pub/sub channel or pattern."""

    counts: dict[bytes, Natural]
    complete: bool = True
    """False if the subscriber counts omit pub/sub channels, to fit one message."""


class Served(PeerMessage, frozen=True, tag="Served"):
    """
    Carries the outcomes of blocking Redis commands, such as BLPOP, from the primary to
    the node at which their clients wait (R44).
    """

    outcomes: list[tuple[Ticket, bytes]]
    vector: WireVector
    """The causal context (version vector) of the replies to blocked Redis clients."""
    lamport: Natural


class ServedAnswer(PeerMessage, frozen=True, tag="ServedAnswer"):
    """Acknowledges the outcomes of blocking commands, such as BLPOP, to the primary."""

    boot_id: int
    """The boot id of the process that received the replies for blocked Redis clients.
    If the node has restarted since they blocked, the replies count as undelivered."""


class AskReceipts(PeerMessage, frozen=True, tag="AskReceipts"):
    """
    The primary asks a node about list pops whose replies the node has not confirmed as
    sent to its clients.  The primary pushes the elements back unless the node may still
    confirm them (R43).
    """

    ages_s: dict[str, float]
    """For each list pop not yet confirmed as delivered to its client, by the key of the
    stored copy of its elements (receipt): the seconds since the primary first saw
    that key."""


class HeldReceipts(PeerMessage, frozen=True, tag="HeldReceipts"):
    """
    Names the list pops that the primary must not undo yet by pushing the elements back,
    because this node may still confirm that its clients have got them.
    """

    keys: list[str]


NOT_SERVING = 421
"""Status of a refusal by a node that cannot serve a forwarded request: the asking peer
should try another node.  Not 503: the peer would take it for overload, and for the
whole cluster if no other replica is left."""
NOT_PRIMARY = 409
"""Status of a refusal by a node that is not the primary, for a request that needs the
primary (R23)."""
DAMAGED_VALUE = "has a damaged value"
"""The end of a refusal's message if a value is damaged on disk.  It tells this case
from an internal error, which has the same status."""


class Refused(PeerMessage, frozen=True, tag="Refused"):
    """The peer refuses a request."""

    status: Annotated[int, msgspec.Meta(ge=400, le=599)]
    """The reason, as an HTTP status: 410 removed, 421 not serving, 409 not the primary
    (R23), 503 overloaded, 507 disk full, 400 invalid."""
    message: str


PeerRequest: TypeAlias = (
    Hello
    | Exchange
    | Pull
    | NextPart
    | Push
    | PreloadedPush
    | Preload
    | Forward
    | ForwardGets
    | Tell
    | Join
    | Publish
    | CountSubscribers
    | Served
    | AskReceipts
)
PeerAnswer: TypeAlias = (
    HelloAnswer
    | ExchangeAnswer
    | PullAnswer
    | PartAnswer
    | PushAnswer
    | PreloadAnswer
    | Forwarded
    | TellAnswer
    | JoinAnswer
    | PublishAnswer
    | SubscriberCounts
    | ServedAnswer
    | HeldReceipts
    | Refused
)
