"""
Errors that are not bugs: bad requests, peers, disks and configurations.

Each class has a stable ``code`` for logs and tests, and the HTTP ``status`` that a
client gets.  The message says what was wrong and what is expected.  ``web/`` turns
errors into answers in one place; the rest of the package does not deal with statuses.

Rules: R16, view; R18, payload and envelope; R22, repeated requests; R23, the primary;
R26, feed; R38, failover and handover; R52, long steps; R53, majority keys;
R55, early answers.
"""

from __future__ import annotations

CUT_OFF = "this node is cut off from the majority; ask another node"
SIDE_HEADER = "KVS-Side"
"""In a request, the worst rank of a side that the client accepts; in the answer
``FallbackSide``, the rank of the node's side."""
MAYBE_EXECUTED = (
    "a replica got this command and did not answer, so it may have been executed; read "
    "the key before you send it again"
)


class KVSError(Exception):
    """
    Base of all expected errors: answered with ``status``, logged without a traceback.
    """

    code = "error"
    status = 500

    def __init__(self, message: str = "", *, at: int | None = None) -> None:
        """
        :param at: the number of the item that is to blame, if a request has several.
        """
        super().__init__(message)
        self.at = at


class BadRequest(KVSError):
    """The request is invalid, whatever the store holds."""

    code = "bad_request"
    status = 400


class BadPayload(BadRequest):
    """The causal payload was not issued by this cluster."""

    code = "bad_payload"


class BadCheckpoint(BadRequest):
    """
    The checkpoint sent to resume a change feed was not issued by this cluster, or is
    for other keys.
    """

    code = "bad_checkpoint"


class BadName(BadRequest):
    """
    A text that should be a node's address (``host:port``) or a web origin is invalid.
    """

    code = "bad_name"


class Unauthorized(KVSError):
    """The request has no valid access token."""

    code = "unauthorized"
    status = 401


class Forbidden(KVSError):
    """The client's access token does not allow this operation or this key."""

    code = "forbidden"
    status = 403


class OwnedByLink(Forbidden):
    """The key mirrors a key of another cluster, or holds the state of a link."""

    code = "owned_by_link"


class NotFound(KVSError):
    """There is no such key, or no such path."""

    code = "not_found"
    status = 404


class MethodNotAllowed(KVSError):
    """The path exists, but does not support this method."""

    code = "method_not_allowed"
    status = 405

    def __init__(self, message: str, *, allow: str = "", at: int | None = None) -> None:
        """:param allow: the methods that the path has, separated by commas."""
        super().__init__(message, at=at)
        self.allow = allow


class FallbackSide(KVSError):
    """This node is on a side of a partition that the client has not accepted."""

    code = "fallback_side"
    status = 421

    def __init__(
        self, message: str = CUT_OFF, *, rank: int = 1, at: int | None = None
    ) -> None:
        """:param rank: that of the node's side; 0 would be the main side."""
        super().__init__(message, at=at)
        self.rank = rank


class Removed(KVSError):
    """This node was removed from the view; ask a member instead."""

    code = "removed"
    status = 410


class RequestTimedOut(KVSError):
    """The request did not arrive completely in time."""

    code = "request_timed_out"
    status = 408


class TooLarge(KVSError):
    """A key, value, payload or body exceeds its limit."""

    code = "too_large"
    status = 413


class NeedsLongStep(Exception):
    """
    A script has exceeded a limit for the work of one turn of the event loop.  It may
    succeed as a long step, which runs across several turns.
    """


class UnsupportedBody(KVSError):
    """The type, charset or encoding of the body is not supported."""

    code = "unsupported_body"
    status = 415


class ConditionFailed(KVSError):
    """A condition of a write does not hold; nothing was written."""

    code = "condition_failed"
    status = 412


class WritesMissing(KVSError):
    """
    One end of a link lacks writes that it has sent to the other end.  Its data was
    restored or replaced, or the node that has these writes is unreachable.
    """

    code = "writes_missing"
    status = 409


class Paused(KVSError):
    """An operator or an unfinished import has paused this rule of a link."""

    code = "paused"
    status = 409


class IdempotencyMismatch(KVSError):
    """
    The ``Idempotency-Key`` of an earlier request was reused for a different request.
    """

    code = "idempotency_mismatch"
    status = 422


class Overloaded(KVSError):
    """A limit of work in progress is reached.  Nothing was done; retry in a second."""

    code = "overloaded"
    status = 503


class KeyLocked(Overloaded):
    """
    A long step (a command that runs across several turns of the event loop) has locked
    a key that a forwarded SET writes.  The sender must send its SETs again as ordinary
    commands, which wait for the lock.
    """

    code = "key_locked"


class ScriptBusy(KVSError):
    """The same call of a script has already run for 5 s.  Nothing was written."""

    # The client's node sends an error with this code to Redis clients as BUSY.
    code = "sent_again"
    status = 503


class Unanswered(KVSError):
    """
    The write may or may not have been made: a replica that got it did not answer.

    The subclasses give a reason.
    """

    code = "unanswered"
    status = 504


class SlowDisk(Unanswered):
    """The disk did not confirm a write in time: the write may be kept or lost."""

    code = "slow_disk"
    status = 504


class WritesLost(Unanswered):
    """
    A replica lacks writes that Redis clients have seen before their commit.  No client
    gets this error: its connection is closed.
    """

    code = "writes_lost"


class NotServing(KVSError):
    """
    This node cannot answer the request now: it has not joined a cluster yet, or cannot
    check a write's condition or move a member in the view.
    """

    code = "not_serving"
    status = 503


class NotPrimary(NotServing):
    """
    This node stopped being the primary while the request waited; nothing was written.
    """

    code = "not_primary"


class NoMajority(NotServing):
    """
    The request has a key of ``KVS_MAJORITY_KEYS``, and most members have not confirmed
    the primary; nothing was written.
    """

    code = "no_majority"


class StorageFull(Unanswered):
    """
    The disk is full, or another program has locked the database, and no other replica
    can be reached.  Reads still work.
    """

    code = "storage_full"
    status = 507


class CapReached(KVSError):
    """
    The data has reached ``KVS_DATA_BYTES_MAX``, and no key can be evicted.  Nothing was
    written; reads and deletes still work.
    """

    code = "cap_reached"
    status = 507


class InternalError(Unanswered):
    """A bug; the node's log has the details."""

    code = "internal_error"
    status = 500


class ValueDamaged(KVSError):
    """The disk has damaged a value, and no other replica answers.  Write it again."""

    code = "value_damaged"
    status = 500


class PeerError(KVSError):
    """A peer could not be asked, or its answer cannot be used."""

    code = "peer"
    status = 502


class PeerUnreachable(PeerError):
    """
    No connection to the peer: refused, no route, unknown host, or connect timeout.
    """

    code = "peer_unreachable"


class PeerRefused(PeerUnreachable):
    """The peer's machine has refused the connection, so no process listens there."""

    code = "peer_refused"


class PeerTimedOut(PeerError):
    """The peer was connected but did not answer completely in time."""

    code = "peer_timed_out"


class AnswerTooSlow(PeerTimedOut):
    """The peer's answer was still arriving when the time was up."""

    code = "answer_too_slow"


class BadPeerMessage(PeerError):
    """
    A message is unsigned, truncated, too large or of a wrong type.  It changed nothing.
    """

    code = "bad_peer_message"
    status = 400


class BadConfiguration(KVSError):
    """An option is invalid: one line with its name, its value and what is expected."""

    code = "bad_configuration"


class StoreRefused(KVSError):
    """The data directory must not be used; the message names the file."""

    code = "store_refused"


class CommitsMissing(StoreRefused):
    """A store lacks its last commits, and needs a rescue."""

    code = "commits_missing"


class DiskFull(KVSError):
    """A commit failed because the disk is full; nothing of it is stored."""

    code = "disk_full"
    status = 507
    means = "this node's disk is full"
    """The cause in words, for log lines and error messages."""
    ends = "you free some space"
    """What must happen before commits work again, in words for log lines."""


class StoreLocked(DiskFull):
    """
    Another program has locked the database.

    Like a full disk, this prevents commits for a while, and breaks nothing.
    """

    code = "store_locked"
    means = "another program has locked this node's database"
    ends = "that program releases it"


def error_of(code: str) -> type[KVSError]:
    """Return the error class for a peer's ``code``; ``KVSError`` if it is unknown."""
    classes = [KVSError]
    for cls in classes:
        if cls.code == code:
            return cls
        classes += cls.__subclasses__()
    return KVSError
