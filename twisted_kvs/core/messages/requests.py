"""What clients ask for, whatever their protocol and whichever node answers."""

from __future__ import annotations

import enum
from typing import Annotated

import msgspec

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.causality import COUNTER_MAX, Dot, Name
from twisted_kvs.core.databases import STORED_KEY_MAX
from twisted_kvs.core.values import Value
from twisted_kvs.core.wire import Natural

REQUEST_ID_MAX = 100
"""Characters of the id of a request."""


class Operation(enum.StrEnum):
    """What a client does with keys."""

    GET = "GET"
    PUT = "PUT"
    DELETE = "DELETE"
    BATCH = "BATCH"
    KEYS = "KEYS"
    """Lists keys."""
    VERSIONS = "VERSIONS"
    """Reads all versions of a key."""
    WATCH = "WATCH"
    """Reads a page of the feed (R26)."""
    QUERY = "QUERY"
    """Runs steps that only read (R30)."""
    STEPS = "STEPS"
    """Runs steps that may write."""

    @property
    def reads(self) -> bool:
        """Whether it changes nothing."""
        return self in _READS


_READS = frozenset(Operation) - {
    Operation.PUT,
    Operation.DELETE,
    Operation.BATCH,
    Operation.STEPS,
}


TTL_S_MAX = 10**9


class Write(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One write of a request."""

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=STORED_KEY_MAX)]
    value: Value | None = None
    """JSON text; None deletes."""
    expects: tuple[str, ...] | None = None
    """The condition: the key must have one of these ETags; ``ANY_VALUE``: any value;
    empty: no value.  None: there is no condition."""
    checks_only: bool = False
    """Whether the condition is all there is: nothing is written."""
    ttl_s: Annotated[int, msgspec.Meta(ge=0, le=TTL_S_MAX)] = 0
    """The value expires so many seconds after its timestamp; 0: see ``expires``."""
    expires: Annotated[int, msgspec.Meta(ge=0, le=COUNTER_MAX)] = 0
    """When the value expires, microseconds since the epoch; 0: never."""

    def expires_at(self, ts: int) -> int:
        """Return when the value expires if it gets this timestamp; 0: never."""
        return ts + self.ttl_s * 1_000_000 if self.ttl_s else self.expires

    def made_version(self, status: int) -> bool:
        """Return whether the write has made a version, if this was its result."""
        return not self.checks_only and status != NOTHING_TO_DELETE


class Hidden(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version that has lost against a concurrent one, as a backup has it (R21)."""

    value: Value | None = None
    """As it is stored; None if it is a deletion."""
    expires: Natural = 0


HIDDEN_MAX = 100
"""Hidden versions of one key."""

ANY_VALUE = ("*",)
CREATED, DONE, NOTHING_TO_DELETE = 201, 200, 404
"""What a write has done."""


def meets(etag: str, expects: tuple[str, ...]) -> bool:
    """
    Return whether a key meets a condition.

    :param etag: of the key; empty if it has no value.
    :param expects: as in ``Write``.
    """
    if expects == ANY_VALUE:
        return bool(etag)
    return etag in expects if etag else not expects


LISTED_MAX = 1000
KEYS_MAX = 100
WRITES_MAX = 500
"""Keys of a batch, and of steps that share a request."""
DELIMITERS_MAX = 8
"""Each of them is searched for in every key of a page."""
STEP_WRITES_MAX = 10_000
"""Keys that one step writes: libraries put all keys of a task into one transaction."""


class Selection(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """Which keys to list."""

    keys: Annotated[tuple[str, ...], msgspec.Meta(max_length=KEYS_MAX)] = ()
    """Exactly these; then the other fields but ``values`` do not count."""
    prefix: str = ""
    after: str = ""
    """Only what sorts after this key or folder.  Without it and without a prefix,
    marked keys are left out (R35)."""
    delimiter: Annotated[str, msgspec.Meta(max_length=DELIMITERS_MAX)] = ""
    """Keys that contain one of its characters after the prefix are grouped into
    folders."""
    limit: Annotated[int, msgspec.Meta(ge=1, le=LISTED_MAX)] = 100
    """For keys and folders together."""
    values: bool = True


ALL_KEYS = Selection()
NOW = "now"


class ExpiryPlace(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    Which expiries a reader of events has been told (R36); at first, all earlier ones.

    Times are microseconds since the epoch.  A round goes back from ``upto_us`` to
    ``done_us``, in the order of the store's index.
    """

    done_us: Natural = 0
    upto_us: Natural = 0
    below_us: Natural = 0
    """Where the round continues; 0: it has ended."""
    below_row: Annotated[int, msgspec.Meta(ge=-1, le=2**63 - 1)] = 0

    @property
    def is_complete(self) -> bool:
        return not self.below_us

    def is_ahead(self, expires: int) -> bool:
        """Return whether the reader has yet to come to a time."""
        return expires > self.upto_us or self.done_us < expires <= self.below_us


class WatchOptions(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """Which keys a reader of the feed follows, and where it continues (R26)."""

    prefix: str = ""
    since: str = ""
    """A checkpoint; empty: begin with all keys; ``NOW``: with future changes."""
    values: bool = True
    all: bool = False
    """Also what ordinary readers are not shown, and a backup needs: hidden versions,
    and the keys of all databases."""
    hidden: bool = True
    """False: ``all`` adds no hidden versions."""
    may_reset: bool = False
    """Begin anew if the node lacks what the reader has received; else refuse."""
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    """How long to wait for a change if there is none."""
    events: ExpiryPlace | None = None
    """If set, pages have events in place of entries."""


EVERYTHING = WatchOptions()


class Needs(enum.IntEnum):
    """What a step needs, and so where it may run (R30); a later one is enough, too."""

    READS = enum.auto()
    """It writes nothing."""
    WRITES = enum.auto()
    """What it writes does not depend on a value, or only changes when one expires.  It
    may run at any node, and twice."""
    MERGES = enum.auto()
    """It changes a merging value.  It may run at any node, but only once (R33)."""
    DECISION = enum.auto()
    """It is a conditional write: only the replica that decides runs it (R23)."""


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Commands that a replica runs together: one, or those of a transaction."""

    commands: list[tuple[bytes, list[bytes], Natural]]
    """Names and arguments, each with the number of its database."""
    value_bytes_max: Natural
    """The limit of the node that has the client."""
    watched: dict[str, str] = {}
    """They run only if these keys have not changed since they had these marks."""
    token: AccessToken | None = None
    """What the client may do; its node has verified that."""
    whole: bool = False
    """Whether an error of a command ends the step, which then writes nothing."""
    divisible: bool = False
    """Whether the client's node can run its one command in parts, if the values of its
    keys are too large for one turn.  Nodes of protocol version 5 ignore this."""


class RequestOptions(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """
    What else a request asks for.

    A node refuses a forwarded request with an option that it does not know.
    """

    id: Annotated[str, msgspec.Meta(max_length=REQUEST_ID_MAX)] = ""
    """The client's ``Idempotency-Key``, with a hash of its token if it has one; or one
    that the forwarding node has made, which begins with a space (R22)."""
    copies: Annotated[int, msgspec.Meta(ge=1)] = 1
    """How many replicas should have the write on disk before it is answered."""
    unless: tuple[str, ...] = ()
    """Of a GET: the client needs no value if the key has one of these ETags."""
    tried: tuple[Name, ...] = ()
    """Replicas that got this write before and did not answer; or that should have
    decided a conditional one, and could not (R23)."""
    selection: Selection = ALL_KEYS
    """Which keys a KEYS lists."""
    following: WatchOptions = EVERYTHING
    """Of WATCH."""
    dot: Dot | None = None
    """Of VERSIONS: answer what became of this write, too."""
    max_staleness_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """Of a read: ask the other members first if this node may lack writes that they
    have acknowledged longer ago (R25)."""
    hidden: dict[str, tuple[Hidden, ...]] | None = None
    """Of a BATCH, by key: siblings that lose against its write, the greatest first."""
    bare: bool = False
    """Only ``web/`` reads it: the client wants a value in its own media type."""
    steps: tuple[Step, ...] = ()
    """Of QUERY and STEPS, whose writes only name the keys."""
    decided: bool = False
    """Whether the steps need a decision (R23)."""
    once: bool = False
    """Whether no other node runs the steps if one has got them and is silent (R33)."""
    ordered: bool = False
    """Whether the replica that decides is asked first, as long as it answers (R30)."""
    skipped: tuple[Name, ...] = ()
    """Replicas that were not asked for an ordered request: they have just failed."""
    patient: bool = False
    """Of QUERY: whether its sender waits for a reply of many megabytes."""
    repeats_after_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """Of STEPS: how long ago a replica got them and did not answer; None: none did.
    Only steps that cannot count twice run then (R33).  From protocol version 6 on."""


NO_OPTIONS = RequestOptions()


class Executed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request to write that has been executed, for when it is repeated (R22)."""

    id: Annotated[str, msgspec.Meta(min_length=1, max_length=REQUEST_ID_MAX)]
    digest: Annotated[bytes, msgspec.Meta(max_length=32)]
    """Hash of what it writes, if a client chose the id: the same id with another
    request is an error."""
    first: Dot
    """The dot of its first version; the others follow without a gap."""
    ts: Natural
    """Their timestamp, microseconds since the epoch."""
    statuses: list[Natural]
    """The result of each of its writes; see ``Write.made_version``."""
    replies: list[bytes] = []
    """Of STEPS: the outcome of each step that has run; empty if it was long."""

    @property
    def last(self) -> Dot:
        """Of STEPS, which has a status for each version: the dot of the last one."""
        return self.first[0], self.first[1] + len(self.statuses) - 1
