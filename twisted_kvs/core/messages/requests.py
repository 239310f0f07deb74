"""
The requests of clients in internal form: the same for HTTP and Redis, and whether they
run here or are forwarded.
"""

from __future__ import annotations

import enum
from typing import Annotated

import msgspec

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.causality import COUNTER_MAX, Dot, Name
from twisted_kvs.core.databases import STORED_KEY_MAX
from twisted_kvs.core.values import Value
from twisted_kvs.core.wire import Natural, SiteName

REQUEST_ID_MAX = 100
"""Limit for the characters of a request's idempotency id."""


class Operation(enum.StrEnum):
    """The kind of a client's request."""

    GET = "GET"
    PUT = "PUT"
    DELETE = "DELETE"
    BATCH = "BATCH"
    KEYS = "KEYS"
    """A request for a key listing: one page of keys by prefix, or named keys."""
    VERSIONS = "VERSIONS"
    """A request for all siblings of a key, including those that reads do not show."""
    WATCH = "WATCH"
    """Reads a page of the change feed (R26)."""
    QUERY = "QUERY"
    """Runs Redis commands that only read (R30)."""
    STEPS = "STEPS"
    """Runs Redis commands that may write; a step is one command or one transaction."""

    @property
    def reads(self) -> bool:
        """Whether a client's request of this kind only reads."""
        return self in _READS


_READS = frozenset(Operation) - {
    Operation.PUT,
    Operation.DELETE,
    Operation.BATCH,
    Operation.STEPS,
}


TTL_S_MAX = 10**9


class Write(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One key of a request, with the value to write, its condition and its TTL."""

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=STORED_KEY_MAX)]
    value: Value | None = None
    """The new value in stored form; None deletes the key."""
    expects: tuple[str, ...] | None = None
    """The condition: the key must have one of these ETags; ``ANY_VALUE``: any value;
    empty: no value.  None: there is no condition."""
    checks_only: bool = False
    """Whether this key only adds its condition (``expects``) to a write request, and is
    not written itself."""
    ttl_s: Annotated[int, msgspec.Meta(ge=0, le=TTL_S_MAX)] = 0
    """The written value's TTL in seconds, counted from the write's timestamp; 0: the
    absolute time in ``expires`` applies."""
    expires: Annotated[int, msgspec.Meta(ge=0, le=COUNTER_MAX)] = 0
    """When the value expires, microseconds since the epoch; 0: never."""

    def expires_at(self, ts: int) -> int:
        """
        Return the expiry time of this write's value, given the write's timestamp, from
        which a TTL counts; 0: never.
        """
        return ts + self.ttl_s * 1_000_000 if self.ttl_s else self.expires

    def made_version(self, status: int) -> bool:
        """
        Return whether this write stored a new version, given its result ``status``.  A
        mere check and a delete of a missing key store none.
        """
        return not self.checks_only and status != NOTHING_TO_DELETE


class Hidden(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    A sibling that reads do not show because it lost against a concurrent version, in
    the form that backups export and import (R21).
    """

    value: Value | None = None
    """The sibling's value in stored form; None for a tombstone."""
    expires: Natural = 0


HIDDEN_MAX = 100
"""Limit for the losing siblings of one key in a backup."""

ANY_VALUE = ("*",)
CREATED, DONE, NOTHING_TO_DELETE = 201, 200, 404
"""The results of one write, as HTTP statuses: it created the key, it succeeded
otherwise, or it found nothing to delete."""


def meets(etag: str, expects: tuple[str, ...]) -> bool:
    """
    Return whether a key's ETag satisfies the condition of a conditional write.

    :param etag: of the key; empty if it has no value.
    :param expects: as in ``Write``.
    """
    if expects == ANY_VALUE:
        return bool(etag)
    return etag in expects if etag else not expects


LISTED_MAX = 1000
KEYS_MAX = 100
WRITES_MAX = 500
"""Limit for the keys of a batch, and of Redis commands that share one request."""
DELIMITERS_MAX = 8
"""Limit for the delimiter characters of a key listing; each is searched for in every
key of a page."""
STEP_WRITES_MAX = 10_000
"""Limit for the keys that one Redis command or transaction writes.  It is high because
libraries put all keys of a task into one transaction."""


class Selection(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """The parameters of a key listing: which keys, how many, with or without values."""

    keys: Annotated[tuple[str, ...], msgspec.Meta(max_length=KEYS_MAX)] = ()
    """The keys to return, if the client of a key listing names them instead of giving a
    prefix.  If there are any, all other fields but ``values`` are ignored."""
    prefix: str = ""
    after: str = ""
    """The cursor: list only what sorts after this key or folder.  With neither cursor
    nor prefix, the keys that only Redis clients can name are left out (R35)."""
    delimiter: Annotated[str, msgspec.Meta(max_length=DELIMITERS_MAX)] = ""
    """The folder separators of a key listing: keys that contain one of these characters
    after the prefix are grouped into folders."""
    limit: Annotated[int, msgspec.Meta(ge=1, le=LISTED_MAX)] = 100
    """The page size of a key listing: limit for keys and folders together."""
    values: bool = True


ALL_KEYS = Selection()
NOW = "now"


class ExpiryPlace(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    The cursor of a reader of keyspace notifications in the store's index of expiry
    times: which ``expired`` events it has been sent (R36).

    Times are microseconds since the epoch.  Each round scans the index backwards, from
    ``upto_us`` to ``done_us``.  A new reader skips all earlier expiries.
    """

    done_us: Natural = 0
    upto_us: Natural = 0
    below_us: Natural = 0
    """The expiry time at which the search for keys to report as ``expired`` continues,
    backwards through the expiry index; 0: this round of the search has ended."""
    below_row: Annotated[int, msgspec.Meta(ge=-1, le=2**63 - 1)] = 0

    @property
    def is_complete(self) -> bool:
        return not self.below_us

    def is_ahead(self, expires: int) -> bool:
        """
        Return whether the search for ``expired`` keyspace notifications has yet to
        reach the expiry time ``expires``, for this reader.
        """
        return expires > self.upto_us or self.done_us < expires <= self.below_us


class WatchOptions(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """Which keys a reader of the change feed follows, and where it resumes (R26)."""

    prefix: str = ""
    since: str = ""
    """The checkpoint from which the change feed resumes.  Empty: begin with a listing
    of all keys; ``NOW``: only future changes."""
    values: bool = True
    all: bool = False
    """Whether the change feed also has what only a backup needs: losing siblings, and
    the keys of all Redis databases."""
    hidden: bool = True
    """Whether a change feed for a backup (``all``) includes the losing siblings; if
    False, it adds only the keys of the other Redis databases."""
    may_reset: bool = False
    """Whether the change feed restarts from scratch if this node lacks writes that the
    reader has already received; if False, the node refuses the request."""
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    """How long to wait for a change if there is none (long polling)."""
    events: ExpiryPlace | None = None
    """If set, pages carry keyspace events instead of entries, and ``expired`` events
    continue from this cursor (R36)."""


EVERYTHING = WatchOptions()


class Needs(enum.IntEnum):
    """
    The routing class of a Redis command or transaction: where it may run, and whether
    it may be retried.  Each member is stricter than the one before, and can be used in
    its place (R30).
    """

    READS = enum.auto()
    """The command is read-only."""
    WRITES = enum.auto()
    """The command is a blind write, or only changes a TTL.  It may run at any node, and
    may run twice."""
    MERGES = enum.auto()
    """The command changes a CRDT.  It may run at any node, but only once (R33)."""
    DECISION = enum.auto()
    """The command is a conditional write, which only the primary runs (R23)."""


class Ticket(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Identifies one call of a blocking command in the whole cluster (R44)."""

    node: Name
    boot_id: int
    number: Natural


class Wait(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    The identity and timing of a blocking Redis command, such as BLPOP, which the
    primary needs to queue it until there is data for it (R44).
    """

    ticket: Ticket
    waited_s: Annotated[float, msgspec.Meta(ge=0)]
    """How long the client of a blocking command, such as BLPOP, has waited; a new
    primary orders the waiting clients by this."""
    lease_s: Annotated[float, msgspec.Meta(ge=0, le=3600)]
    """The lease of a blocking command, such as BLPOP: the primary drops the command if
    the client's node does not send it again within this time."""
    again: bool = False
    """Whether a blocking command, such as BLPOP, has already waited; it then ignores
    keys of another type instead of failing with WRONGTYPE."""
    last: bool = False
    """Whether the client of a blocking command, such as BLPOP, waits no longer, so that
    this request only asks if the command has been served."""


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    The unit that a replica runs atomically: one Redis command, or the commands of one
    transaction.
    """

    commands: list[tuple[bytes, list[bytes], Natural]]
    """The Redis commands: name, arguments and database number of each."""
    value_bytes_max: Natural
    """The limit for value sizes at the node to which the client is connected."""
    watched: dict[str, str] = {}
    """The keys under ``WATCH``, each with a fingerprint of its state at that time.  The
    commands run only if none has changed."""
    token: AccessToken | None = None
    """The client's access token, already verified by the node that the client uses."""
    whole: bool = False
    """Whether the first failing command aborts the whole transaction, so that nothing
    is written."""
    divisible: bool = False
    """Whether the client's node can run this command or script in parts, if it is too
    large for one turn of the event loop.  Nodes of protocol version 5 ignore this."""
    wait: Wait | None = None
    """What the primary needs to keep the client waiting, if this is a single blocking
    command, such as BLPOP; otherwise None."""


class RequestOptions(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    forbid_unknown_fields=True,
    gc=False,
):
    """
    The optional parameters of a request: idempotency id, durability, routing, and the
    arguments of single operations.

    A node refuses a forwarded request with an option that it does not know.
    """

    id: Annotated[str, msgspec.Meta(max_length=REQUEST_ID_MAX)] = ""
    """The id by which a retry is recognised: the client's ``Idempotency-Key``, with a
    hash of its access token if it has one; or an id that the forwarding node has made,
    which begins with a space (R22)."""
    copies: Annotated[int, msgspec.Meta(ge=1)] = 1
    """How many replicas should have the write on disk before it is answered."""
    unless: tuple[str, ...] = ()
    """For an HTTP GET, the ETags of ``If-None-Match``: if the key has one of them, the
    client already has the value, and the answer need not carry it."""
    tried: tuple[Name, ...] = ()
    """The replicas that were sent this write before and did not answer; for a
    conditional write, also unreachable ones that should have been the primary.  The
    node that runs the write first pulls from them, as they may have executed it or a
    conflicting one (R23)."""
    selection: Selection = ALL_KEYS
    """For a key listing (``Operation.KEYS``): which keys to list."""
    following: WatchOptions = EVERYTHING
    """For a request to the change feed (``Operation.WATCH``): which keys it follows,
    and where it resumes."""
    dot: Dot | None = None
    """For a request for a key's siblings (``Operation.VERSIONS``): the id of a write;
    the answer also says whether that write is shown, hidden or replaced."""
    max_staleness_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """Bounded staleness for a read: pull from the other members first if this node may
    lack writes that were acknowledged more than this many seconds ago (R25)."""
    hidden: dict[str, tuple[Hidden, ...]] | None = None
    """For a batch write that restores a backup: by key, the siblings that had lost a
    conflict, highest rank first.  They are recreated so that they lose against the
    restored value."""
    bare: bool = False
    """Whether the HTTP client wants the raw value in its own media type, not wrapped in
    JSON.  Only ``web/`` reads this."""
    steps: tuple[Step, ...] = ()
    """The Redis commands and transactions that the request runs, if it is of such a
    kind (QUERY, STEPS).  Its ``writes`` then only list their keys, without values."""
    decided: bool = False
    """Whether the Redis commands include a conditional write, so that only the primary
    may run them (R23)."""
    once: bool = False
    """Whether the Redis commands change a CRDT and must run at most once: if a replica
    got them and is silent, they are not simply run at another node (R33)."""
    ordered: bool = False
    """Whether the request goes to the primary first, as long as the primary answers, so
    that Redis clients see one order of commands (R30)."""
    skipped: tuple[Name, ...] = ()
    """The replicas that have just failed, so that a request meant for the primary was
    routed past them.  The node that runs its Redis commands first pulls from the other
    replicas, which may have the last writes of these (R30)."""
    patient: bool = False
    """For a forwarded read: whether the forwarding node uses a time limit that is long
    enough for an answer of many megabytes."""
    repeats_after_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """For retried Redis commands: how long ago a replica got them and did not answer;
    None on the first try.  A retry runs only commands that cannot count twice (R33).
    From protocol version 6 on."""
    fetch_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """For a forwarded Redis command that is close to its one-second deadline: how long
    the replica may still wait for missing writes.  From protocol version 6 on."""
    site: SiteName = ""
    """The site whose primary runs the request; empty: the primary of the cluster (R39).
    From protocol version 6 on."""
    origin: Name | None = None
    """For Redis commands that may pop list elements: the client's node, which confirms
    that the elements were delivered, or else they are put back (R43).  From protocol
    version 6 on."""


NO_OPTIONS = RequestOptions()


class Executed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """
    The record of an executed write request, kept so that a retry gets the same result
    and is not executed again (R22).
    """

    id: Annotated[str, msgspec.Meta(min_length=1, max_length=REQUEST_ID_MAX)]
    digest: Annotated[bytes, msgspec.Meta(max_length=32)]
    """Hash of the request's writes, if a client chose the id: the same id with another
    request is an error."""
    first: Dot
    """The dot (write id) of the first version that the executed write request created;
    its other versions have the following counters."""
    ts: Natural
    """The timestamp of the versions that the executed write request created, in
    microseconds since the epoch."""
    statuses: list[Natural]
    """The HTTP status of each key's write in the executed request, kept to answer a
    retry: ``CREATED``, ``DONE`` or ``NOTHING_TO_DELETE``."""
    replies: list[bytes] = []
    """For Redis commands: the packed reply of each command or transaction that has run;
    empty for a reply that was too long to keep."""

    @property
    def last(self) -> Dot:
        """
        The dot (write id) of the last version that the executed request created.  Valid
        only for a request of Redis commands, which has one status for each version.
        """
        return self.first[0], self.first[1] + len(self.statuses) - 1
