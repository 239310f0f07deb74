"""
Decides when a node may close the connection of a Redis client.

Many clients send a whole pipeline again if its connection closes, including the part
that has run.  An INCR would then count twice.  So a connection closes only when its
client has stopped sending, and has a reply to each command.  The last reply is held
back until the close, since the client would answer it with its next pipeline.

A client that never stops sending shares its connection among several callers.  Such a
client retries only unanswered commands, so the node ignores its input after
``FINISH_S``.  If a pipeline is too large to finish, its remaining commands get errors.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from attrs import define
from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.errors import KVSError
from twisted_kvs.limits.outbox import Outbox
from twisted_kvs.resp.wire import encode_error
from twisted_kvs.runtime.timer import Timer

QUIET_S = 0.05
"""A pipeline arrives in pieces, and counts as complete after this much silence."""
FINISH_S = 0.5
"""For how long a connection that must close takes more input."""
_ERRORS_AT_ONCE = 500


@define(eq=False, repr=False, slots=False)
class Closing:
    """Closes one connection as soon as its client has stopped sending."""

    _clock: IReactorTime
    _outbox: Outbox
    _end: Callable[[KVSError | None], None]
    """Closes the connection, after an error if one is given."""

    def __attrs_post_init__(self) -> None:
        self._until = self._clock.seconds() + FINISH_S
        self._timer = Timer(self._clock)
        self.ignores_input = False
        self._sent_at = -math.inf
        """When the client has last sent something."""
        self.refusal: KVSError | None = None
        """The error for all commands that have not begun; None while commands still
        run."""
        self._unsent_errors = 0
        """How many of these errors are not sent yet."""

    def takes_input(self) -> bool:
        """Note that input has arrived; return False if it is ignored."""
        self._sent_at = self._clock.seconds()
        return not self.ignores_input

    def refuse_with(self, error: KVSError) -> None:
        """Answer all commands that have not begun with this error."""
        self.refusal = error

    def count_refused(self) -> None:
        """Note that one more command must get the error."""
        self._unsent_errors += 1

    def send_errors(self, limit: float = math.inf) -> None:
        """Send the errors of refused commands, as far as the client reads them."""
        while self.refusal and self._unsent_errors and not self._outbox.full:
            count = int(min(self._unsent_errors, limit))
            self._unsent_errors -= count
            errors = encode_error(self.refusal) * count
            self._outbox.put(errors, counted=len(errors))
            self._outbox.send()

    def schedule(self, *, is_busy: bool, has_input: bool) -> None:
        """
        Close the connection unless more input arrives soon.  Call this whenever input
        has arrived or a command has ended.

        :param is_busy: whether a command waits or runs.
        :param has_input: whether a further command has arrived, or a part of one.
        """
        self.cancel()
        outbox, now = self._outbox, self._clock.seconds()
        if outbox.full:  # The client may still be sending its pipeline.
            self._until = now + FINISH_S
        if not is_busy:
            self.send_errors(_ERRORS_AT_ONCE)
        is_refusing = self.refusal and (is_busy or has_input or self._unsent_errors)
        # A client that only waits for a slow command has stopped sending.
        self.ignores_input |= self._sent_at > self._until and not is_refusing
        if not (is_busy or outbox.full):
            # Wait for silence even while input is ignored: input after the close would
            # reset the connection, and destroy the replies that the client has not
            # read.
            quiet_s, error = (FINISH_S, self.refusal) if has_input else (QUIET_S, None)
            self._timer.start(quiet_s, self._close_soon, error)

    def _close_soon(self, error: KVSError | None) -> None:
        # Wait one more turn of the reactor.  After a stall, timers run before the
        # socket is read, so input may have arrived unnoticed.
        self._timer.start(0, self._end, error)

    def cancel(self) -> None:
        """Cancel the timer that would close the connection."""
        self._timer.cancel()
