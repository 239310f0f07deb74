"""
Keeps an import from replacing keys that it was not asked to replace.

An operator has deleted one key by mistake, and runs ``kvs import last-night``.  That
would replace the list of today's orders, and set counters and passwords back.  So an
import without ``--keep`` or ``--overwrite`` needs a target without keys.

But an import that has broken off must go on, and so must ``kvs import tuesday`` after
``kvs import monday``.  A mark that an import has begun would not do: clients may have
written for a day since.  So the import compares.  It goes on only if each key of the
target has a value that this input, or an earlier backup of its chain, gives that key.
It then replaces nothing that it could not write again.

``backup_checks.py`` and ``cli/commands/restore.py`` call this module.  The case is
``test_newer_writes`` in ``transfer/test_existing_keys.py``.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from attrs import define

from twisted_kvs.client import Client, backup, copying
from twisted_kvs.core.errors import BadRequest, Forbidden, Unanswered
from twisted_kvs.core.keys.link_rules import RECORDS
from twisted_kvs.transfer.backups.index import DISK_ERRORS

from .imported_values import LIBRARIES, ImportedValues, LineValue, imported_values
from .migration import LeftOut

CATCH_UP_TRIES, CATCH_UP_PAUSE_S = 5, 1.0
"""The nodes of a new cluster may need some seconds to find each other."""
CHOICES = "--keep writes only missing keys, --overwrite also replaces existing ones"


class Input(NamedTuple):
    """The lines of an import, as chunks; they are read only if the target has keys."""

    pieces: Iterable[bytes]
    prefix: str = ""
    earlier: Iterable[bytes] | None = None
    """The backups that precede the input, and are not imported; None if unknown."""
    has_only_changes: bool = False


@define(eq=False, repr=False, slots=False)
class ExistingKeys:
    """What the target of an import holds, without the state of its links."""

    _client: Client
    _database: int | None = None
    """The only database that the import writes; None: it may write all."""

    def has_keys(self, prefix: str = "") -> bool | None:
        """Whether any key has a prefix; None if the access token may not list them."""
        try:
            return any(
                self._is_concerned(db) and (db or not name.startswith(RECORDS.encode()))
                for db, name, _ in copying.expiries(self._client, prefix)
            )
        except Forbidden:
            return None

    def is_empty(self) -> bool:
        """Whether the target is known to have neither keys nor libraries."""
        try:
            self._catch_up("")
        except Forbidden:
            return False
        if self.has_keys() is not False:
            return False
        libraries, _ = copying.libraries(self._client)
        return not (self._client.stale or any(one["code"] for one in libraries))

    def check(self, given: Input) -> int:
        """
        Raise unless the target has only what an import of the input has written.

        :returns: how many keys of the earlier backups will stay, although a later
            backup with all keys lacks them.
        """
        if given.has_only_changes and given.earlier is None:
            raise BadRequest(
                "nothing was written: the backup has only changes, and the backups "
                f"before it are not in its directory; name them, too; or {CHOICES}"
            )
        if not given.has_only_changes and self.is_empty():
            return 0
        with _naming_choices(), imported_values() as values:
            values.add(given.earlier or (), is_earlier=True)
            values.add(given.pieces)
            for value in self._values(values, values.common_prefix(given.prefix)):
                if values.is_foreign(value):
                    raise BadRequest(
                        "nothing was written: the cluster has data that is not from "
                        f"this import, such as {_in_words(value)}; {CHOICES}"
                    )
            found, missing = values.count_earlier()
        if given.has_only_changes and missing:
            raise BadRequest(
                "nothing was written: the backup has only changes, and the cluster "
                f"lacks {missing} writes of the backups before it; name them, too"
            )
        return 0 if given.has_only_changes else found

    def unfinished(self, values: ImportedValues) -> list[str]:
        """Name the keys that have only the beginning of a value that was noted."""
        if (prefix := values.prefix_of_beginnings()) is None:
            return []
        # Accept a silent member: the load has seen the keys as this export does.
        lines = self._lines(prefix, lambda _: None)
        return [*map(_in_words, filter(values.is_beginning, values.read(lines)))]

    def _values(self, values: ImportedValues, prefix: str) -> Iterator[LineValue]:
        self._catch_up(prefix)
        lines = self._lines(prefix, _refuse)
        return (one for one in values.read(lines) if self._is_concerned(one.database))

    def _lines(self, prefix: str, warn: Callable[[str], object]) -> Iterator[bytes]:
        """Return the target's keys; call ``warn`` if they may lack writes."""
        return backup.export(self._client, prefix, everything=False, warn=warn)

    def _is_concerned(self, database: int) -> bool:
        return database == LIBRARIES or self._database in (None, database)

    def _catch_up(self, prefix: str) -> None:
        for _ in range(CATCH_UP_TRIES):
            if copying.catch_up(self._client, prefix):
                return
            time.sleep(CATCH_UP_PAUSE_S)
        _refuse("a member does not answer, see kvs status")


def _refuse(reason: str) -> None:
    raise Unanswered(f"cannot tell which keys the cluster has: {reason}; {CHOICES}")


@contextmanager
def _naming_choices() -> Iterator[None]:
    start = "nothing was written: cannot tell whether keys would be replaced"
    try:
        yield
    except Forbidden as error:
        raise Forbidden(f"{start}: {error}; {CHOICES}") from None
    except DISK_ERRORS as error:
        raise BadRequest(f"{start}: TMPDIR: {error}; {CHOICES}") from None


def _in_words(value: LineValue) -> str:
    if value.database == LIBRARIES:
        return f"the library {value.name.decode()}"
    return LeftOut.key(value.database, value.name, "").what
