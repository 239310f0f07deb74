"""
Decides when a shop stops waiting for head office, without I/O.

A shop uploads sales at 16 kbit/s.  Its report queues behind them in the modem, and is
not answered for 40 s.  With a fixed timeout, the shop would take the line for dead,
close all connections, and upload the same sales again, for ever.  So a wait ends only
after a silence of its connection, and that silence may be longer

- while the line carries the bytes of other connections, and
- after an upload, which a proxy or tunnel may have taken faster than it passes it on.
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
        :param uploads: how many requests now share the line.
        """
        if own:
            self._moved_at, self._queued_s = now, 0.0
        else:
            self._queued_s += others / SHOP_BYTES_PER_S_MIN
            # A burst on a fast line explains no later silence.
            self._queued_s = min(self._queued_s, now - self._moved_at, QUEUED_S_MAX)
        self._uploads_max = max(self._uploads_max, uploads)
        upload_s = self.upload_bytes * self._uploads_max / SHOP_BYTES_PER_S_MIN
        quiet_since = max(self._moved_at + self._queued_s, self.began + upload_s)
        return now >= quiet_since + self.silence_s
