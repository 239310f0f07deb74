"""
Sends the single GETs of a node's Redis clients to the primary, without routing.

``shortcuts/direct_reads.py`` explains these direct reads.

Rule: R54, direct reads.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.forwards import GETS_MAX, DirectAnswer
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.read_state import DECLINED, Declined
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.requests.shortcuts.direct_reads import DirectReads, found_by_get


@define(eq=False, repr=False, slots=False)
class DirectGets:
    """Keeps one message of GETs under way; later GETs share the next one."""

    _past: SessionPast
    _door: Door
    _direct_reads: DirectReads

    def __attrs_post_init__(self) -> None:
        self._gets: list[tuple[str, Callable[[bytes | Declined | None], None]]] = []
        """The GETs for the primary: those under way, then those of the next message."""

    def primary_for(self, key: str) -> Name | None:
        """Return the node that may get a single GET as a direct read, if any."""
        return self._direct_reads.primary() if self._door.is_plain(key) else None

    def get(
        self, primary: Name, key: str, done: Callable[[bytes | Declined | None], None]
    ) -> None:
        """
        Ask the primary for a key's value with a direct read.

        :param done: gets the stored value; None if the key has none, and ``DECLINED``
            if the GET must be routed.
        """
        self._gets.append((key, done))
        if len(self._gets) == 1:
            self._send_gets(primary)

    def _send_gets(self, primary: Name | None) -> None:
        """Send the next GETs, or decline all if there is no healthy primary."""
        gets = self._gets[:GETS_MAX] if primary else self._gets.copy()

        def answered(answer: DirectAnswer | Declined) -> None:
            replies = self._past.learn_direct(answer)
            values: list[bytes | Declined | None] = [DECLINED] * len(gets)
            if replies is not DECLINED and len(replies) == len(gets):
                values = list(map(found_by_get, replies))
            del self._gets[: len(gets)]
            if self._gets:
                self._send_gets(self._direct_reads.primary())
            for (_, done), value in zip(gets, values, strict=True):
                done(value)

        if primary is None:
            answered(DECLINED)
        else:
            keys = [key for key, _ in gets]
            self._direct_reads.ask(primary, self._past.payload, keys, (), answered)
