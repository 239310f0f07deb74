"""
The data directory of a machine with groups, and its split into more groups.

The directory keeps ``kvs.lock``, which the launcher holds, and ``kvs.identity``, which
says how many groups it has.  ``groups-4/2`` is the ordinary data directory of group 2
of 4.  A split has three phases, each durable before the next:

1. It copies the stores to ``groups-4.new``, each with the keys of one group.
2. It records the new number in ``kvs.identity``.  This is the moment of the split.
3. It renames ``groups-4.new`` to ``groups-4``, and removes the old stores.

After a crash the next start undoes phase 1, or repeats phase 3.  A new directory gets
an empty store, which is split like any other.

Invariants: only two things are ever removed: copies that were never used, and stores
whose split is recorded.  Other files stay, and so do their directories.  From phase 2
on, releases without groups refuse the directory.

Rules: R62, the log; G8, split.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from twisted.logger import Logger

from twisted_kvs.core.auth.secrets import Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration, DiskFull, StoreRefused
from twisted_kvs.core.settings import MIB
from twisted_kvs.runtime import clock
from twisted_kvs.service.configuration.variables import GROUPS
from twisted_kvs.slots import COUNTS, WHOLE, SlotRange, slot_of_key
from twisted_kvs.storage.early_writes import flush_log
from twisted_kvs.storage.faults import database_files, sync_directory
from twisted_kvs.storage.journal import JOURNAL_FILE
from twisted_kvs.storage.log_records import LOG_FILE
from twisted_kvs.storage.progress import PROGRESS_FILE
from twisted_kvs.storage.sqlite.directory import (
    DATABASE_FILE,
    IDENTITY_FILE,
    LOCK_FILE,
    Identity,
    StoreDirectory,
)
from twisted_kvs.storage.sqlite.heap import trim_heap
from twisted_kvs.storage.sqlite.reserve import BALLAST_FILE
from twisted_kvs.storage.sqlite.split_copy import narrow_database
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.migrations import FORMAT_MIN
from twisted_kvs.storage.sqlite.tables.schema import check_database
from twisted_kvs.storage.sqlite.thread import CallersThread

GROWTH = 1.25
"""Free space that a split needs, as a multiple of a store's size.  Copies take about
the space of their original, but SQLite's pages may be filled less well."""
UPGRADE_GROWTH = 2.5
"""Free space that the split of a store of the oldest format needs, as a multiple of its
size.  Such a store is first rewritten in place, through its write-ahead log."""
GROUP_BYTES = MIB
"""Extra space that a split needs for each group.  Each new store has all version
vectors and actors, and needs a log when it is opened."""
PROGRESS_S = 5.0


def directory_of(root: Path, slot_range: SlotRange) -> Path:
    """Return the data directory of a group; ``root`` is the machine's directory."""
    if slot_range.groups == 1:
        return root
    return _groups_path(root, slot_range.groups) / str(slot_range.number)


def check(root: Path, groups: int, *, name: Name, secrets: Secrets) -> None:
    """
    Check that a data directory is this machine's, and has at most ``groups`` groups.

    Nothing is changed, and nothing stays open: this is for use before a daemon forks.

    :param secrets: the cluster's secrets, not those derived for one group.
    :raises BadConfiguration: if it has more groups.
    :raises StoreRefused: if it is in use, incomplete, or of another node or cluster.
    """
    _MachineStores(root, groups, name=name, secrets=secrets).check()


def prepare(
    root: Path, groups: int, *, name: Name, secrets: Secrets, site: str = ""
) -> ExitStack:
    """
    Lock a data directory, and split its stores if it has fewer than ``groups``.

    The call blocks until the split is done.  The process may be ended at any moment.

    :param secrets: the cluster's secrets, not those derived for one group.
    :param site: the machine's site, which the directory records.
    :returns: the lock of the directory; close it when the groups have stopped.
    :raises KVSError: with one line: in the cases of ``check``, if a store is damaged,
        or if the disk is full.  The directory then still has all of its data.
    """
    machine = _MachineStores(root, groups, name=name, secrets=secrets, site=site)
    try:
        with ExitStack() as stack:
            machine.check()
            # A node without groups creates its store itself.
            if groups > 1 or machine.unfinished():
                machine.prepare(stack)
            return stack.pop_all()
    except OSError as error:
        reason = error.strerror or error
        raise StoreRefused(f"{error.filename or root}: {reason}") from error


def _groups_path(root: Path, groups: int) -> Path:
    return root / f"groups-{groups}"


def _copies_path(root: Path, groups: int) -> Path:
    return root / f"groups-{groups}.new"


def _remove_data(directory: Path) -> None:
    names = LOG_FILE, JOURNAL_FILE, PROGRESS_FILE, BALLAST_FILE
    others = [directory / name for name in names]
    for file in (*database_files(directory / DATABASE_FILE), *others):
        file.unlink(missing_ok=True)


def _remove_groups(path: Path) -> None:
    """Remove the stores of all groups in a directory, and the directories if empty."""
    stores = [path / str(number) for number in range(COUNTS[-1])]
    for store in filter(Path.is_dir, stores):
        _remove_data(store)
        for name in (IDENTITY_FILE, f"{IDENTITY_FILE}.new", LOCK_FILE):
            (store / name).unlink(missing_ok=True)
    for directory in filter(Path.is_dir, (*stores, path)):
        # Keep a directory that has other files, or is a mount point.
        with suppress(OSError):
            directory.rmdir()


class _Original(NamedTuple):
    """A store that is to be split."""

    label: int
    database: Path
    format: int
    versions: int

    @classmethod
    def checked(
        cls, slot_range: SlotRange, database: Path, identity: Identity
    ) -> _Original:
        """:raises StoreRefused: if a node would not start with the store."""
        format_, record = check_database(database, identity.store)
        return cls(slot_range.label, database, format_, record.visible if record else 0)

    @property
    def space_needed_bytes(self) -> int:
        """The free disk space that the split of this store needs."""
        files = database_files(self.database)
        growth = UPGRADE_GROWTH if self.format == FORMAT_MIN else GROWTH
        return int(growth * sum(file.stat().st_size for file in files))


class _MachineStores:
    """The data directory of a machine that starts with some number of groups."""

    _log = Logger()

    def __init__(
        self, root: Path, groups: int, *, name: Name, secrets: Secrets, site: str = ""
    ) -> None:
        assert groups in COUNTS
        self._directory = StoreDirectory(
            root,
            name=name,
            fingerprints=secrets.fingerprints,
            may_be_divided=True,
            site=site,
        )
        self._root = self._directory.path
        self._groups = groups
        self._name = name
        self._secrets = secrets

    def check(self) -> None:
        try:
            self._check_group_count(self._directory.hold())
        finally:
            self._directory.release()

    def unfinished(self) -> list[Path]:
        paths = (_copies_path(self._root, count) for count in COUNTS[1:])
        return [path for path in paths if path.exists()]

    def prepare(self, stack: ExitStack) -> None:
        """:param stack: gets the lock of the directory."""
        self._flush_logs()
        identity = self._directory.acquire()
        stack.callback(self._directory.release)
        self._check_group_count(identity)
        self._rename_or_remove_copies(identity.parts)
        with ExitStack() as locks:
            stores = self._lock_stores(identity, locks)
            self._remove_older(identity.parts)
            if identity.parts == self._groups:
                self._directory.adopt(identity)
                return
            self._split(identity, [_Original.checked(*store) for store in stores])

    def _flush_logs(self) -> None:
        """Flush the logs before a split, which copies only the databases."""
        identity = self._directory.inspect()
        if identity is None or identity.parts == self._groups:
            return
        for slot_range in SlotRange.all_of(identity.parts):
            path = directory_of(self._root, slot_range)
            if (path / LOG_FILE).exists() or (path / JOURNAL_FILE).exists():
                store = SqliteStorage(
                    path,
                    name=self._name,
                    fingerprints=self._secrets.labelled(slot_range.label).fingerprints,
                    thread=CallersThread(),
                    site=identity.site,
                )
                flush_log(store, self._name)

    def _check_group_count(self, identity: Identity | None) -> None:
        stored = 1 if identity is None else identity.parts
        path = self._root / IDENTITY_FILE
        if stored not in COUNTS:
            raise StoreRefused(f"{path}: damaged: names {stored} groups")
        for count in COUNTS[1:]:
            # A crash cannot cause this state, but a mix of several backups can.
            newer = _groups_path(self._root, count)
            if count > stored and newer.exists():
                fault = "missing" if identity is None else "from before the split"
                raise StoreRefused(f"{path}: {fault}, but {newer.name} is there")
        if stored > self._groups:
            raise BadConfiguration(
                f"{GROUPS.shown}: got {self._groups}, but {self._root} has {stored} "
                f"groups, expected at least {stored}: groups cannot be joined"
            )

    def _store(self, path: Path, slot_range: SlotRange) -> StoreDirectory:
        fingerprints = self._secrets.labelled(slot_range.label).fingerprints
        return StoreDirectory(path, name=self._name, fingerprints=fingerprints)

    def _inspect(self, store: StoreDirectory, slot_range: SlotRange) -> Identity | None:
        """
        Return a store's identity, if any.  If the store belongs to another group, raise
        an error that names that group.
        """
        try:
            return store.inspect()
        except StoreRefused:
            for other in [one for count in COUNTS for one in SlotRange.all_of(count)]:
                with suppress(StoreRefused):
                    self._store(store.path, other).inspect()
                    break
            else:
                raise
        raise StoreRefused(
            f"{store.path}: has the data of group {other.number} of {other.groups}, "
            f"expected group {slot_range.number} of {slot_range.groups}"
        )

    def _lock_stores(
        self, identity: Identity, locks: ExitStack
    ) -> list[tuple[SlotRange, Path, Identity]]:
        """
        Lock the existing stores; return each group with its database and identity.
        """
        if identity.parts == 1:
            return [(WHOLE, self._directory.database, identity)]
        stores = []
        for slot_range in SlotRange.all_of(identity.parts):
            path = directory_of(self._root, slot_range)
            # An incomplete copy of the directory must not pass for a whole one.
            if not path.exists():
                raise StoreRefused(
                    f"{path}: missing; put it back. If it is lost, create it as an "
                    "empty directory: the group then has only what other replicas "
                    "have, and no keys if there is no other replica"
                )
            store = self._store(path, slot_range)
            if self._inspect(store, slot_range) is None:
                self._log.warn(
                    "{place} is empty: group {group} of this machine has no data "
                    "until it gets it from the other replicas; if there is none, its "
                    "keys are lost: import a backup",
                    place=path,
                    group=slot_range.number,
                )
            stores.append((slot_range, store.database, store.acquire()))
            locks.callback(store.release)
        return stores

    def _split(self, identity: Identity, originals: list[_Original]) -> None:
        needed = sum(store.space_needed_bytes for store in originals)
        needed += self._groups * GROUP_BYTES
        if (free := shutil.disk_usage(self._root).free) < needed:
            raise self._disk_full_error(identity, needed, f"{free // MIB} MiB are free")
        progress = _Progress(originals, self._groups)
        progress.begin(self._root, needed)
        try:
            for original in originals:
                self._copy(original, progress.add)
        except Exception as error:
            self._rename_or_remove_copies(identity.parts)
            if type(error) is DiskFull:
                raise self._disk_full_error(
                    identity, needed, "the disk became full"
                ) from error
            raise
        self._directory.divide(identity, self._groups)
        self._rename_or_remove_copies(self._groups)
        self._remove_older(self._groups)
        progress.end()
        trim_heap()

    def _disk_full_error(self, identity: Identity, needed: int, fault: str) -> DiskFull:
        return DiskFull(
            f"{GROUPS.shown}: got {self._groups}, but the split of {self._root} needs "
            f"{-(-needed // MIB)} MiB of free space, and {fault}; nothing is lost: "
            f"free some space, or start with KVS_GROUPS={identity.parts} as before"
        )

    def _copy(self, original: _Original, on_progress: Callable[[int], None]) -> None:
        slot_ranges = [
            group
            for group in SlotRange.all_of(self._groups)
            if original.label in group.lineage
        ]
        copies = []
        for slot_range in slot_ranges:
            path = _copies_path(self._root, self._groups) / str(slot_range.number)
            store = self._store(path, slot_range)
            # This makes an empty store, and syncs it and its directories.
            store.acquire()
            store.release()
            copies.append(store.database)

        def place_of(key: str) -> int:
            return slot_ranges[0].owner(slot_of_key(key)) % len(slot_ranges)

        narrow_database(
            original.database, copies, place_of=place_of, on_progress=on_progress
        )

    def _rename_or_remove_copies(self, groups: int) -> None:
        """Rename the copies of a recorded split into place; remove all other copies."""
        for path in self.unfinished():
            if path == _copies_path(self._root, groups):
                # A process that was killed may not have synced its record.
                sync_directory(self._root)
                path.rename(_groups_path(self._root, groups))
            else:
                _remove_groups(path)

    def _remove_older(self, groups: int) -> None:
        if groups == 1:
            return
        # Until the new name is durable, the groups must not store anything under it.
        sync_directory(self._root)
        _remove_data(self._root)
        for count in COUNTS[1:]:
            if count < groups and (path := _groups_path(self._root, count)).exists():
                _remove_groups(path)


class _Progress:
    """Logs the progress of a split, unless the stores are empty."""

    _log = Logger()

    def __init__(self, originals: list[_Original], groups: int) -> None:
        self._before, self._after = len(originals), groups
        self._versions = sum(original.versions for original in originals)
        self._copied_count = 0
        self._began = self._logged = clock.seconds()

    def begin(self, root: Path, needed_bytes: int) -> None:
        if self._versions:
            self._log.info(
                "splitting {root} from {before} into {after} groups: {versions} "
                "versions, up to {mib} MiB more on disk; no answers until it ends",
                root=root,
                before=self._before,
                after=self._after,
                versions=self._versions,
                mib=-(-needed_bytes // MIB),
            )

    def add(self, versions: int) -> None:
        self._copied_count += versions
        if self._versions and clock.seconds() - self._logged >= PROGRESS_S:
            self._logged = clock.seconds()
            percent = min(99, 100 * self._copied_count // self._versions)
            self._log.info("splitting: {percent} % done", percent=percent)

    def end(self) -> None:
        if self._versions:
            self._log.info(
                "the split into {after} groups is complete, after {seconds:.1f} s",
                after=self._after,
                seconds=clock.seconds() - self._began,
            )
