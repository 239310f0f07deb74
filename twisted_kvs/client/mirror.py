"""A copy of a part of the store, which keeps itself up to date."""

from __future__ import annotations

import time
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from threading import Lock

from twisted_kvs.core.errors import BadCheckpoint, KVSError

from .arguments import Text
from .protocol.session import Pause, Session, no_replica_reached
from .protocol.watching import PAUSE_MAX_S, ChangeFeed, StreamActions
from .results import Found, Value


class Mirror(Mapping[str, Value]):
    """
    A read-only local copy of a prefix, which the change feed keeps up to date.

    It maps keys, without the prefix, to values.  Reading it asks no node.  It has what
    one node showed ``age_s`` ago, and never only a part of a batch.  Only a large value
    may be newer: it is read after its change.  During an outage the mirror stays as it
    is and grows old; then it continues.

    Threads may share it.  To see several keys at one moment, use ``copy``.  Do not
    change the values: each read returns the same object.
    """

    def __init__(
        self,
        session: Session,
        prefix: Text,
        *,
        now: Callable[[], float],
        close: Callable[[], None],
        wall: Callable[[], float] = time.time,  # noqa: TID251  # tests pass their own
    ) -> None:
        """
        Begin empty; a client fills it.

        :param now: returns monotonic seconds.
        :param close: stops the client from performing the actions of ``update``.
        :param wall: returns seconds since the epoch; decides when a value has expired.
        """
        self._now = now
        self._session = session
        self._prefix = session.prefix(prefix)
        self._close = close
        self._wall = wall
        self._feed = self._new_feed()
        self._lock = Lock()
        self._entries: dict[str, Found] = {}
        self._confirmed_at: float | None = None
        """When a node last confirmed the content; None until the first time."""
        self.stale = False
        """Whether the node may lack writes that the session should see."""
        self.error: KVSError | None = None
        """Why the nodes refuse to continue, such as an expired access token; None while
        they do not.  The mirror tries again every few seconds."""

    @property
    def age_s(self) -> float:
        """
        The seconds since a node last confirmed that this mirror is up to date.

        Nodes do so after each change, and at least every 10 s.
        """
        assert self._confirmed_at is not None
        return self._now() - self._confirmed_at

    def copy(self) -> dict[str, Value]:
        """Return a snapshot of the mirror: the values of all its keys at one moment."""
        with self._lock:
            entries = list(self._entries.items())
        shown = [(key, self._unexpired(one)) for key, one in entries]
        return {key: one.value for key, one in shown if one}

    def close(self) -> None:
        """Stop following the change feed; the mirror keeps its last content."""
        self._close()

    def __enter__(self) -> Mirror:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, key: str) -> Value:
        # Take the lock, so that a reader sees all writes of a batch or none.
        with self._lock:
            found = self._entries[key]
        if shown := self._unexpired(found):
            return shown.value
        raise KeyError(key)

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def __len__(self) -> int:
        return len(self.copy())

    def items(self) -> ItemsView[str, Value]:
        """Return a snapshot of the keys and values."""
        return self.copy().items()

    def values(self) -> ValuesView[Value]:
        """Return a snapshot of the values."""
        return self.copy().values()

    def __repr__(self) -> str:
        return f"<Mirror of {self._prefix!r}: {len(self)} keys, {self.age_s:.1f} s old>"

    def update(self) -> StreamActions[None]:
        """
        Wait until the change feed has caught up, and apply its changes, if any.

        :raises KVSError: if the nodes refuse or may lack keys, and the mirror has no
            content yet.
        """
        # Collect changes until the feed has caught up; earlier states are incomplete.
        reset, live = False, False
        keys: dict[str, Found | None] = {}
        while not live:
            try:
                changes = yield from self._feed.next()
            except KVSError as error:
                if self._confirmed_at is None:
                    raise
                self.error = error
                if isinstance(error, BadCheckpoint):
                    # Start over: the checkpoint is from a cluster that is gone.
                    self._feed = self._new_feed()
                yield Pause(PAUSE_MAX_S)
                continue
            if changes.reset:
                reset, keys = True, {}
            keys.update(changes.keys)
            live = changes.live
            if live and reset and changes.stale and self._session.raise_unknown:
                # Keep the old content until the node has all keys.
                self.error = no_replica_reached(self._session.nodes.first.url)
                if self._confirmed_at is None:
                    raise self.error
                live = False
        self._apply(keys, reset=reset)
        self.stale, self.error = changes.stale, None

    def _apply(self, keys: Mapping[str, Found | None], *, reset: bool) -> None:
        start = len(self._prefix)
        with self._lock:
            if reset:
                self._entries = {}
            for key, found in keys.items():
                if found is None:
                    self._entries.pop(key[start:], None)
                else:
                    self._entries[key[start:]] = found
            self._confirmed_at = self._now()

    def _unexpired(self, found: Found) -> Found | None:
        # Check the expiry here: the feed reports an expired value much later.
        now = self._wall()
        if found.expires is not None and float(found.expires) <= now:
            return None
        if expired := {n for n, at in found.field_expires.items() if float(at) <= now}:
            fields = {n: one for n, one in found.value.items() if n not in expired}
            return found._replace(value=fields) if fields else None
        return found

    def _new_feed(self) -> ChangeFeed:
        return ChangeFeed(self._session, self._prefix, since=None, values=True)
