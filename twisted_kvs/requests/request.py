"""A client's request while a node works on it."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain

import msgspec

from twisted_kvs.commands.excerpts import is_sequence
from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.errors import MAYBE_EXECUTED, KVSError, Overloaded, Unanswered
from twisted_kvs.core.messages.requests import (
    NO_OPTIONS,
    Operation,
    RequestOptions,
    Write,
)
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.settings import Settings, transfer_s
from twisted_kvs.core.values import Converted

_SEVERAL_KEYS = frozenset({Operation.BATCH, Operation.KEYS, Operation.WATCH})
_BATCH = Operation.BATCH  # Attributes of an enum are slow before Python 3.12.
TOO_BUSY = "overloaded: this node is too busy to begin the request in time"
_OWN_RESERVE_S, _FORWARDED_RESERVE_S = 0.3, 0.1
"""The least time that must remain before a request's time limit for a busy node still
to begin it, to allow for a running Lua script or for the disk.  The first is for
requests of the node's own clients, the second for forwarded ones, which have little
time in all."""


class ClientLeft(Overloaded):
    """
    A write was not executed because it waited too long: its client may have given up
    and written at another node since.
    """

    def __init__(
        self,
        message: str = "this node was busy or suspended, and the client may have given "
        "up; the write was not executed",
        *,
        at: int | None = None,
    ) -> None:
        super().__init__(message, at=at)


class KeyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A client's request about keys, parsed and verified."""

    operation: Operation
    writes: tuple[Write, ...]
    """The writes of the request.  A read lists its keys here, without values; a listing
    (KEYS) has none."""
    options: RequestOptions = NO_OPTIONS
    payload: Payload
    deadline: float
    """When the answer to the client's request is due, in monotonic seconds; includes
    the time that this node needs to send it."""
    waits_until: float = 0.0
    """The extended time limit of a request whose client waits for a busy primary and
    for the disk, as Redis clients do, in monotonic seconds; 0 for other requests.  If
    set, ``deadline`` limits only optional work, such as fetching missing writes."""
    unanswered_at: float | None = None
    """The monotonic time at which this request was sent to a replica that did not
    answer, and so may have executed it; else None.  Set only if the request must not
    take effect twice, such as an ``INCR``."""
    upto: VersionVector = EMPTY
    """A version vector that covers the forwarding node's versions of the request's
    keys, so that the write replaces them (R13)."""
    asker_left: Callable[[], bool] | None = None
    """For a forwarded request: returns whether the forwarding node has closed the
    connection.  That node has given up by then, so a late write must be refused."""
    client_left: Callable[[], bool] | None = None
    """For a write that a client has sent directly to this node: returns whether the
    client may have stopped waiting.  The write is then refused, since it could
    overwrite a newer one that the client has made at another node."""
    read_first: Callable[[], None] | None = None
    """A callback that answers the GETs which are pipelined with this request's SETs.
    It is called just before the SETs are executed, so that no other write comes
    between.  If it raises an error, nothing is written."""
    is_large: bool = False
    """Whether the write request has large values that must still be preloaded: copied
    to disk and to the near replicas before the write is executed."""
    converted: Converted = ()
    """The large arguments of the request's Redis commands, each with its stored
    encoding, which was written to disk ahead of the commit (preloaded)."""

    @property
    def key(self) -> str:
        """The request's only key; empty if the request is about several."""
        if self.operation in _SEVERAL_KEYS or len(self.writes) != 1:
            return ""
        return self.writes[0].key

    @property
    def keys(self) -> list[str]:
        """The keys that the request names."""
        return [write.key for write in self.writes]

    @property
    def starts_by(self) -> float:
        """
        The latest time at which work on the request may begin, in monotonic seconds; a
        node that is too busy until then refuses it as overloaded.
        """
        is_own = self.asker_left is None
        return self.limit - (_OWN_RESERVE_S if is_own else _FORWARDED_RESERVE_S)

    @property
    def transfer_s(self) -> float:
        """
        The seconds that are added to the request's time limits for transferring its
        large values; 0 for most requests.
        """
        size = 0
        for write in self.writes:
            size += len(write.value or b"")
        for step in self.options.steps:
            for _, words, _ in step.commands:
                size += sum(map(len, words))
        return transfer_s(size)

    def with_time_for_size(self, settings: Settings) -> KeyRequest:
        """
        Return the write request with extended time limits if its values are large, else
        unchanged.  A large request waits for a busy replica and for the disk even if
        its client uses HTTP, as all requests of Redis clients do (R13).
        """
        if not (more_s := self.transfer_s):
            return self
        until = self.waits_until or self.deadline + settings.redis_wait_s
        deadline = min(self.deadline + more_s, until)
        return msgspec.structs.replace(
            self, deadline=deadline, waits_until=until, is_large=True
        )

    def after_busy_primary(self, waited_s: float) -> KeyRequest:
        """
        Return the request with its deadline extended by the time that it was queued at
        a node which then turned out not to be the primary, so that it still has time to
        wait for a failover.  Never beyond ``limit``, so only requests that wait as
        Redis clients do gain time (R30).
        """
        deadline = min(self.deadline + waited_s, self.limit)
        return msgspec.structs.replace(self, deadline=deadline)

    def with_options(self, **options: object) -> KeyRequest:
        """
        Return a copy of the client's request with these ``RequestOptions`` fields set.
        """
        changed = msgspec.structs.replace(self.options, **options)
        return msgspec.structs.replace(self, options=changed)

    @property
    def conditional(self) -> bool:
        """
        Whether the request is a conditional write, such as ``If-Match`` or ``SET NX``.
        """
        for write in self.writes:  # A generator takes longer.
            if write.expects is not None:
                return True
        return self.options.decided

    @property
    def needs_primary(self) -> bool:
        """Whether only the primary may execute the request."""
        return self.options.ordered or self.conditional

    @property
    def waits(self) -> bool:
        """
        Whether the request's client prefers a late answer to an error, as Redis clients
        do.
        """
        return self.waits_until > 0

    @property
    def limit(self) -> float:
        """
        When the request's client gets an error at the latest, in monotonic seconds.
        """
        return max(self.deadline, self.waits_until)

    def check_client(self) -> None:
        """
        Refuse a delayed write, by raising an error, if its client may have stopped
        waiting: it could overwrite a newer write that the client has made at another
        node.
        """
        if self.client_left is not None and self.client_left():
            raise Unanswered(MAYBE_EXECUTED) if self.options.tried else ClientLeft()

    def worded(self, refusal: KVSError) -> KVSError:
        """
        Return the error to report for a refused write: ``refusal`` itself, or
        ``Unanswered`` (outcome unknown) if a replica that was tried earlier did not
        answer, and so may have executed the write.
        """
        if self.unanswered_at is None:
            return refusal
        return Unanswered(MAYBE_EXECUTED)

    @property
    def once(self) -> bool:
        """
        Whether the request must be executed at most once: running it at a second
        replica, too, could do harm.
        """
        return self.options.once or self.conditional

    @property
    def has_lists(self) -> bool:
        """
        Whether the request is a batch write in which a value is a list or stream, as in
        the restore of a backup (R42).
        """
        if self.operation is not _BATCH:
            return False
        hidden = [one.value for one in chain(*(self.options.hidden or {}).values())]
        return any(map(is_sequence, [one.value for one in self.writes] + hidden))

    @property
    def judges(self) -> bool:
        """
        Whether the effect of the write request depends on stored values, so that it
        must wait for the writes of its causal payload as a read does: it runs Redis
        commands, writes a list or stream, deletes a key, or has a condition.
        """
        if self.options.steps or self.has_lists:
            return True
        return any(w.value is None or w.expects is not None for w in self.writes)
