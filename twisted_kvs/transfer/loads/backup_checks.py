"""Checks files and pipes against the keys of their target, before they are written."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import KW_ONLY, dataclass
from itertools import chain

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.groups.parts import prefix_of
from twisted_kvs.transfer.backups.files import (
    Backup,
    begins_backup,
    earlier_backups,
    pieces_of,
    since_of,
)

from .existing_keys import CHOICES, ExistingKeys, Input
from .pipes import Pipe, Spool

_ALL_KEYS = "the backup has all keys, not only changes; restore it in an empty cluster"


@dataclass
class BackupCheck:
    """Raises if an import would replace keys that it was not asked to replace."""

    existing: ExistingKeys
    flaws: list[str]
    """Gets a sentence if the result will differ from the state at the last backup."""
    _: KW_ONLY
    keep: bool
    overwrite: bool

    @property
    def is_needed(self) -> bool:
        return not (self.keep or self.overwrite)

    def files(self, named: Sequence[Backup], chosen: Sequence[Backup]) -> None:
        """:param chosen: the last of the named backups, which will be written."""
        oldest = named[0]
        found = self._earlier(oldest.since, os.path.dirname(oldest.path))
        earlier = [*found, *named[: len(named) - len(chosen)]]
        given = Input(
            pieces_of(chosen),
            oldest.prefix,
            pieces_of(earlier) if earlier else None,
            has_only_changes=not chosen[0].lines_before,
        )
        self._check(given, continues=bool(chosen[0].since and not earlier))

    @contextmanager
    def pipe(
        self, preview: bytes, pieces: Iterable[bytes]
    ) -> Iterator[Iterable[bytes]]:
        """
        Yield all chunks of a pipe.  It may never end, so only its first backups are
        compared; without a backup, the lines up to its first pause.
        """
        since = since_of(preview.lstrip().partition(b"\n")[0])
        if not since and (not self.is_needed or self.existing.is_empty()):
            yield pieces
            return
        pipe, prefix = Pipe(pieces), prefix_of(since)
        with closing(Spool()) as spool:
            if self.is_needed and begins_backup(preview):
                prefix = pipe.save_backups(spool)
            elif self.is_needed:
                pipe.save_until_pause(spool)
            if error := spool.error:
                raise BadRequest(f"nothing was written: TMPDIR: {error}; {CHOICES}")
            earlier = pieces_of(found) if (found := self._earlier(since, "")) else None
            given = Input(spool.read(), prefix, earlier, has_only_changes=bool(since))
            self._check(given, continues=bool(since))
            yield chain(spool.read(), pipe.remaining())

    def _earlier(self, since: str, directory: str) -> list[Backup]:
        return earlier_backups(since, directory) if since and self.is_needed else []

    def _check(self, given: Input, *, continues: bool) -> None:
        """:param continues: whether the backups follow earlier ones."""
        has_keys = self.existing.has_keys
        if self.is_needed:
            if count := self.existing.check(given):
                self.flaws.append(f"{count} deleted keys stay: {_ALL_KEYS}")
        elif given.has_only_changes:
            if has_keys(given.prefix) is False:
                self.flaws.append("it has only changes, and the cluster had no keys")
        elif continues and self.overwrite and has_keys(given.prefix) is not False:
            self.flaws.append(f"deleted keys may stay: {_ALL_KEYS}")
