"""A client's request while a node works on it."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.errors import MAYBE_EXECUTED, KVSError, Overloaded, Unanswered
from twisted_kvs.core.messages.requests import (
    NO_OPTIONS,
    Operation,
    RequestOptions,
    Write,
)
from twisted_kvs.core.payload import Payload

_SEVERAL_KEYS = frozenset({Operation.BATCH, Operation.KEYS, Operation.WATCH})
TOO_BUSY = "overloaded: this node is too busy to begin the request in time"
_OWN_RESERVE_S, _FORWARDED_RESERVE_S = 0.3, 0.1
"""Before its deadline a request needs time for one script that runs, or for the disk.
A forwarded one has little time in all."""


class ClientLeft(Overloaded):
    """A write has waited, and its client may have written at another node since."""

    def __init__(
        self,
        message: str = "this node was busy or suspended, and the client may have given "
        "up; the write was not executed",
    ) -> None:
        super().__init__(message)


class KeyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A client's request about keys, parsed and verified."""

    operation: Operation
    writes: tuple[Write, ...]
    """Of a GET or VERSIONS: the key, without a value.  KEYS has none."""
    options: RequestOptions = NO_OPTIONS
    payload: Payload
    deadline: float
    """Monotonic seconds; includes the time that this node needs for its answer."""
    waits_until: float = 0.0
    """Of a Redis client: until when it waits for a busy primary and for the disk.
    ``deadline`` then limits only what may be left out, such as fetching writes."""
    unanswered_at: float | None = None
    """When a replica got the request and did not answer, if it may count only once."""
    upto: VersionVector = EMPTY
    """Covers what the node that forwarded it has of these keys (R13)."""
    asker_left: Callable[[], bool] | None = None
    """Of a forwarded request: returns whether the node that forwarded it has closed the
    connection.  That node has given up by then, so a late write must be refused."""
    client_left: Callable[[], bool] | None = None
    """Of any other write: returns whether its client may have given up."""
    read_first: Callable[[], None] | None = None
    """Reads the applied state just before the writes are minted, so that no other write
    comes between.  If it raises an error, nothing is written."""

    @property
    def key(self) -> str:
        """The key; empty if the request is about several."""
        if self.operation in _SEVERAL_KEYS or len(self.writes) != 1:
            return ""
        return self.writes[0].key

    @property
    def keys(self) -> list[str]:
        """The keys that it names."""
        return [write.key for write in self.writes]

    @property
    def starts_by(self) -> float:
        """When a busy node refuses it, if it has not begun; monotonic seconds."""
        is_own = self.asker_left is None
        return self.limit - (_OWN_RESERVE_S if is_own else _FORWARDED_RESERVE_S)

    def with_options(self, **options: object) -> KeyRequest:
        """Return the same request with other options."""
        changed = msgspec.structs.replace(self.options, **options)
        return msgspec.structs.replace(self, options=changed)

    @property
    def conditional(self) -> bool:
        """Whether it writes only if a condition holds."""
        for write in self.writes:  # A generator takes longer.
            if write.expects is not None:
                return True
        return self.options.decided

    @property
    def needs_primary(self) -> bool:
        """Whether only the primary may execute it."""
        return self.options.ordered or self.conditional

    @property
    def waits(self) -> bool:
        """Whether its client prefers a late answer to an error."""
        return self.waits_until > 0

    @property
    def limit(self) -> float:
        """When its client gets an error at the latest, monotonic seconds."""
        return max(self.deadline, self.waits_until)

    def check_client(self) -> None:
        """Raise an error if the client has given up, and may have written elsewhere."""
        if self.client_left is not None and self.client_left():
            raise Unanswered(MAYBE_EXECUTED) if self.options.tried else ClientLeft()

    def worded(self, refusal: KVSError) -> KVSError:
        """Return an error that does not deny what an unanswered try may have done."""
        if self.unanswered_at is None:
            return refusal
        return Unanswered(MAYBE_EXECUTED)

    @property
    def once(self) -> bool:
        """Whether it could do harm to execute it at a second replica, too."""
        return self.options.once or self.conditional

    @property
    def judges(self) -> bool:
        """Whether the values that are there decide what is written."""
        if self.options.steps:
            return True
        return any(w.value is None or w.expects is not None for w in self.writes)
