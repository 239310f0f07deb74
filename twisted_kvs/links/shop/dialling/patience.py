"""
Ends a shop's wait for head office on a dead line, but not on a slow one.

A shop downloads prices at 16 kbit/s, and sends a request on a second connection.  The
answer queues behind the prices, and no byte of it arrives for 100 s.  With a fixed
timeout of 20 s, the shop would take the line for dead, close all connections, and begin
again, for ever.  With a timeout of minutes, it would notice each real cut that late.

So a request fails only after 20 s of silence on its connection.  Two things add time:

- The bytes of other connections add the time that the slowest line needs for them, up
  to ``QUEUED_S_MAX``.
- An upload adds its own time on that line, because a proxy or tunnel may have taken it
  faster than it passes it on.

Here a request gets no answer, first on an idle line, then beside 2,000 bytes a second:

>>> def fails_after(others):
...     wait = Patience(began=0, silence_s=20)
...     for now in range(1, 999):
...         if wait.is_over(now, own=0, others=others, uploads=0):
...             return now
>>> fails_after(others=0), fails_after(others=2000)
(20, 140)

``OfficeConnection`` makes a ``Patience`` for each wait, and ``remote_office.py`` calls
``is_over`` once a second.  This module does no I/O.

The cases are ``test_a_request_behind_a_copy`` and ``test_an_upload_that_a_proxy_holds``
in ``links/test_dialling.py``.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.limits.shops import SHOP_BYTES_PER_S_MIN

QUEUED_S_MAX = 120.0
"""Limit for the time that the bytes of other connections add.  One connection can be
dead while others work, for example if a NAT has forgotten it."""


@dataclass(eq=False)
class Patience:
    """One wait of a connection; times are monotonic seconds."""

    began: float
    silence_s: float
    """How long the connection may be silent on an idle line."""
    upload_bytes: int = 0

    def __post_init__(self) -> None:
        self._moved_at = self.began
        self._queued_s = 0.0
        self._uploads_max = 1

    def is_over(self, now: float, *, own: int, others: int, uploads: int) -> bool:
        """
        Return whether the wait has failed; call it about once a second.

        :param own: the bytes that this connection has moved since the last call.
        :param others: the same for all other connections to head office.
        :param uploads: how many requests with an upload now share the line.
        """
        if own:
            self._moved_at, self._queued_s = now, 0.0
        else:
            self._queued_s += others / SHOP_BYTES_PER_S_MIN
            # A burst on a fast line explains no later silence.
            self._queued_s = min(self._queued_s, now - self._moved_at, QUEUED_S_MAX)
        # Use the peak: an upload that has ended has still delayed this one.
        self._uploads_max = max(self._uploads_max, uploads)
        upload_s = self.upload_bytes * self._uploads_max / SHOP_BYTES_PER_S_MIN
        quiet_since = max(self._moved_at + self._queued_s, self.began + upload_s)
        return now >= quiet_since + self.silence_s
