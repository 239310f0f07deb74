"""Errors that clients, peers or operators cause."""

from __future__ import annotations

from collections.abc import Iterator

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core import errors
from twisted_kvs.core.errors import KVSError

# The contract's table of errors, and what an edge answers for what has no row there.
STATUS = {
    errors.BadRequest: 400,
    errors.BadPayload: 400,
    errors.BadCheckpoint: 400,
    errors.BadName: 400,
    errors.Unauthorized: 401,
    errors.Forbidden: 403,
    errors.OwnedByLink: 403,
    errors.NotFound: 404,
    errors.MethodNotAllowed: 405,
    errors.RequestTimedOut: 408,
    errors.WritesMissing: 409,
    errors.Paused: 409,
    errors.Removed: 410,
    errors.TooLarge: 413,
    errors.UnsupportedBody: 415,
    errors.ConditionFailed: 412,
    errors.IdempotencyMismatch: 422,
    errors.FallbackSide: 421,
    errors.PeerError: 502,
    errors.PeerUnreachable: 502,
    errors.PeerRefused: 502,
    errors.PeerTimedOut: 502,
    errors.AnswerTooSlow: 502,
    errors.NotPrimary: 503,
    errors.NoMajority: 503,
    errors.BadPeerMessage: 400,
    errors.Overloaded: 503,
    errors.NotServing: 503,
    errors.SlowDisk: 504,
    errors.WritesLost: 504,
    errors.KeyLocked: 503,
    errors.ScriptBusy: 503,
    errors.Unanswered: 504,
    errors.StorageFull: 507,
    errors.CapReached: 507,
    errors.DiskFull: 507,
    errors.StoreLocked: 507,
    errors.ValueDamaged: 500,
    errors.InternalError: 500,
    errors.BadConfiguration: 500,
    errors.StoreRefused: 500,
    errors.CommitsMissing: 500,
}


def _below(kind: type[KVSError]) -> Iterator[type[KVSError]]:
    for child in kind.__subclasses__():
        if child.__module__ == errors.__name__:
            yield child
            yield from _below(child)


class ErrorTests(SynchronousTestCase):
    """``KVSError`` and its children."""

    def test_every_error_has_the_status_of_the_contract(self) -> None:
        """A client can tell by the status what went wrong."""
        self.assertEqual({kind: kind.status for kind in _below(KVSError)}, STATUS)

    def test_every_error_has_its_own_code(self) -> None:
        """A line in the log names one kind of error."""
        codes = [KVSError.code, *(kind.code for kind in _below(KVSError))]
        self.assertEqual(len(set(codes)), len(codes))

    def test_every_error_can_name_an_item(self) -> None:
        """Batches and bulk loads raise any error again, with the item to blame."""
        for kind in _below(KVSError):
            self.assertEqual(kind("line 7: no", at=7).at, 7)

    def test_a_failed_transfer_can_be_caught_as_one_kind(self) -> None:
        """Gossip goes on, in whatever way a peer failed."""
        for kind in (
            errors.PeerUnreachable,
            errors.PeerTimedOut,
            errors.AnswerTooSlow,
            errors.BadPeerMessage,
        ):
            self.assertTrue(issubclass(kind, errors.PeerError))
