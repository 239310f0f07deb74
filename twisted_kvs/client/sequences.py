"""Reads lists and streams of any length page by page, without I/O."""

from __future__ import annotations

from .arguments import Text
from .results import (
    Value,
    decode_value,
    encode_fields,
    map_items,
    to_base64,
    words_of,
)
from .session import PAUSE_MAX_S, Call, Pause, Session, Steps


class ElementPages:
    """Reads one list or stream page by page, with the command ``KVS.ELEMENTS``."""

    def __init__(
        self, session: Session, key: Text, kind: str, *, db: int, prefix: Text
    ) -> None:
        """:param prefix: one that the session may list; see ``Call.prefix``."""
        self._session, self._kind, self._db, self._prefix = session, kind, db, prefix
        self._key = (
            key.encode(errors="surrogateescape") if isinstance(key, str) else key
        )
        self._cursor = "0"
        self.has_ended = self.stale = False

    def next(self, patience_s: float = 0.0) -> Steps[list[Value]]:
        """
        Return the next elements, each as ``str``, or ``bytes`` if it is no text.

        :param patience_s: how long to wait for a slow node, and for one that is behind.
        """
        name = {"base64": to_base64(self._key)}
        command = "KVS.ELEMENTS", name, self._kind, self._cursor
        members = encode_fields({"commands": [command], "db": self._db})[1:-1]
        call = Call(
            "POST",
            "/v1/commands",
            members=members,
            prefix=self._prefix,
            key=self._key,
            reads=True,
            extra_s=patience_s,
        )
        answer = yield from self._session.request(call)
        for _ in range(int(patience_s / PAUSE_MAX_S)):
            if answer.stale:
                yield Pause(PAUSE_MAX_S)
                answer = yield from self._session.request(call)
        self._cursor, page = answer.fields["results"][0]
        self.has_ended, self.stale = self._cursor == "0", self.stale or answer.stale
        return list(map_items(page, self._kind, _decoded))

    def all(self) -> Steps[list[Value]]:
        """Return all remaining elements."""
        elements: list[Value] = []
        while not self.has_ended:
            elements += yield from self.next()
        return uniform(elements, self._kind)


def uniform(elements: list[Value], kind: str) -> list[Value]:
    """Return elements as reads show them: all as ``bytes`` if one is no text."""
    if bytes not in map(type, words_of(elements, kind)):
        return elements
    return list(map_items(elements, kind, _encoded))


def _decoded(word: Value) -> Value:
    return word if isinstance(word, str) else decode_value(word)


def _encoded(word: str | bytes) -> bytes:
    return word.encode() if isinstance(word, str) else word
