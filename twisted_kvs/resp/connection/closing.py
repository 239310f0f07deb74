"""
Decides when a node may close the connection of a Redis client.

Many clients send a whole pipeline again if its connection closes, also the part that
has run.  So a connection closes when its client has stopped sending, and has a reply to
each command.  The last reply waits until then: a client that got it would send more.

A client that sends on shares its connection among callers, and repeats only unanswered
commands.  Its further input is ignored.  The rest of a large pipeline gets errors.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from attrs import define
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twisted_kvs.core.errors import KVSError
from twisted_kvs.limits.outbox import Outbox
from twisted_kvs.resp.wire import encode_error

QUIET_S = 0.05
"""A pipeline arrives in pieces.  It counts as complete after so long without input."""
FINISH_S = 0.5
"""For how long a connection that must close takes more input."""
_ERRORS_AT_ONCE = 500


@define(eq=False, repr=False, slots=False)
class Closing:
    """The last moments of one connection."""

    _clock: IReactorTime
    _outbox: Outbox
    _end: Callable[[KVSError | None], None]
    """Closes the connection, after an error if one is given."""

    def __attrs_post_init__(self) -> None:
        self._until = self._clock.seconds() + FINISH_S
        self._timer: IDelayedCall | None = None
        self.ignores_input = False
        self.refusal: KVSError | None = None
        """The error for all commands that have not begun; None while they run."""
        self.refused = 0
        """How many of these errors are not sent yet."""

    def send_errors(self, limit: float = math.inf) -> None:
        """Send the errors of refused commands, as far as the client reads them."""
        while self.refusal and self.refused and not self._outbox.full:
            count = int(min(self.refused, limit))
            self.refused -= count
            errors = encode_error(self.refusal) * count
            self._outbox.put(errors, counted=len(errors))
            self._outbox.send()

    def look(self, *, waits: bool, has_input: bool) -> None:
        """
        Close the connection unless more input arrives soon; call it after each change.

        :param waits: whether a command waits or runs.
        :param has_input: whether a further command has arrived, or a part of one.
        """
        self.stay()
        outbox, now = self._outbox, self._clock.seconds()
        if outbox.full:  # The client may still be sending its pipeline.
            self._until = now + FINISH_S
        if not waits:
            self.send_errors(_ERRORS_AT_ONCE)
        is_refusing = self.refusal and (waits or has_input or self.refused)
        self.ignores_input |= now > self._until and not is_refusing
        if not (waits or outbox.full):
            # Also while input is ignored: after the close, it would reset the
            # connection, and destroy the replies that the client has not read.
            quiet_s, error = (FINISH_S, self.refusal) if has_input else (QUIET_S, None)
            self._timer = self._clock.callLater(quiet_s, self._is_quiet, error)

    def _is_quiet(self, error: KVSError | None) -> None:
        # After a stall, timers run before the reactor has read the socket.
        self._timer = self._clock.callLater(0, self._end, error)

    def stay(self) -> None:
        """Cancel the timer that would close the connection."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
