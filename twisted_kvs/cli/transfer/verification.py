"""
Compares all keys of a source and its copy, also while the copy follows the source.

A key that differs is compared again for some seconds, since the copy may only lag.  If
it still differs, it counts as different unless the source has changed it meanwhile.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from twisted_kvs import clock
from twisted_kvs.core.errors import Unanswered

from .comparison import BATCH_KEYS, Comparison, Large, Verdict, Walk
from .following import READY_S, REST
from .key_reader import KeyChanged, KeyRefused
from .progress import Progress
from .stores import Key

PATIENCE_S, PATIENCE_MAX_S = 3.0, 60.0
"""For how long keys that differ are compared again; longer if they are large."""
DIFFERENT_MAX = 10_000
"""With this many keys that differ, the verification ends."""


class Verified(NamedTuple):
    """The result of a verification."""

    compared: int
    different: dict[Key, str]
    """Each with how it differs."""
    changing: list[Key]
    """The keys that were never seen equal, but kept changing at the source."""
    is_complete: bool
    """False if it has ended early, because so many keys differ."""


class Verification:
    """One comparison of all keys; it writes nothing."""

    def __init__(
        self,
        comparison: Comparison,
        progress: Progress,
        *,
        now: Callable[[], float] = clock.seconds,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._comparison, self._progress = comparison, progress
        self._now, self._sleep = now, sleep
        self._different: dict[Key, str] = {}
        self._streams: set[Key] = set()
        self._changing: set[Key] = set()
        self._repairs: dict[Key, int | None] = {}
        """For small values: a hash of their repairs; None if these have varied."""
        self._heard_at = now()
        self._patience_s = PATIENCE_S

    def run(self, database: int | None) -> Verified:
        """:param database: the only one to compare; None: all."""
        self._comparison.source.watch()
        walk = Walk(self._comparison, database)
        while not walk.has_ended:
            self._compare(walk.next())
            self._progress.show(f"{walk.count:,} keys, {len(self._different):,} differ")
            if len(self._different) >= DIFFERENT_MAX:
                self._compare_again()
                if len(self._different) >= DIFFERENT_MAX // 2:
                    break
        else:
            self._compare_again()
        # Redis names no database, so a name may have changed in another one.
        self._changing -= {key for key, one in self._repairs.items() if one is not None}
        changing = sorted(self._changing & self._different.keys())
        different = {
            k: x for k, x in self._different.items() if k not in self._changing
        }
        return Verified(walk.count, different, changing, walk.has_ended)

    def _compare_again(self) -> None:
        self._hear()
        self._changing.clear()
        until = self._now() + self._patience_s
        while self._different and self._now() < until:
            self._sleep(self._patience_s / 10)
            self._compare(list(self._different))
        self._hear()

    def _compare(self, keys: Sequence[Key]) -> None:
        for start in range(0, len(keys), BATCH_KEYS):
            self._hear()
            batch = keys[start : start + BATCH_KEYS]
            for key, verdict in self._comparison.small(batch).items():
                if how := self._difference(key, verdict):
                    self._different[key] = how
                    if verdict == Large(is_stream=True):
                        self._streams.add(key)
                    found = hash(repr(verdict)) if isinstance(verdict, list) else None
                    if self._repairs.setdefault(key, found) != found:
                        self._repairs[key] = None
                else:
                    self._different.pop(key, None)
                    self._repairs.pop(key, None)

    def _difference(self, key: Key, verdict: Verdict) -> str:
        """Return how a key differs; empty if it is equal."""
        began = self._now()
        try:
            if isinstance(verdict, Exception):
                raise verdict
            repairs = (
                self._comparison.large(key) if isinstance(verdict, Large) else [verdict]
            )
            for commands in repairs:
                if verdict == [[b"DEL", key[1]]]:
                    return "only the copy has it"
                if commands:
                    raise KeyChanged
                if self._now() - self._heard_at > READY_S:
                    self._hear()
        except KeyRefused as error:
            return str(error)
        except KeyChanged:
            # A follower lets a large value rest.
            rest_s = PATIENCE_S + 2 * REST * (self._now() - began)
            self._patience_s = min(max(self._patience_s, rest_s), PATIENCE_MAX_S)
            return "the copy lacks it, or has another value or TTL"
        return ""

    def _hear(self) -> None:
        news, self._heard_at = self._comparison.source.news(), self._now()
        if news.upset:
            raise Unanswered(f"{news.upset}; verify again")
        self._changing.update(filter(self._different.__contains__, news.keys))
        if news.groups:
            self._changing |= self._streams
