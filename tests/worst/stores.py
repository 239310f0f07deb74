"""Looks into the stores of nodes that do not run."""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

import msgspec

from tests.process.surviving import check_whole
from tests.support.outlines import stored
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.values import from_stored
from twisted_kvs.core.versions import winner
from twisted_kvs.service.configuration.options import directory_name
from twisted_kvs.storage.early_writes import flush_log
from twisted_kvs.storage.sqlite.directory import check_directory
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread

from .registers import number_of

FINGERPRINTS = Secrets([DEFAULT_SECRET]).fingerprints


def directory_of(run_directory: Path, name: str) -> Path:
    """Return where a node has its store."""
    return run_directory / "kvs-data" / directory_name(Name(name))


def check_registers(path: Path, name: str, least: Mapping[str, int]) -> str:
    """
    Check a node's store, as it was left, on a copy of it.

    :param least: the number that each key must show at least.
    :returns: what it was in the midst of: "receiving" a delta in parts, "folding" one,
        "beginning" (nothing is stored yet), or nothing that can be seen.
    :raises AssertionError, StoreRefused: if it is damaged, or something is lost.
    """
    copy = path.with_name(path.name + ".copy")
    shutil.rmtree(copy, ignore_errors=True)
    if path.exists():
        shutil.copytree(path, copy)
    check_directory(copy, name=Name(name), fingerprints=FINGERPRINTS)
    staged = _staged(copy / "kvs.sqlite")
    store = _store(copy, name)
    state = store.open()
    try:
        for key, number in least.items():
            shown = winner(stored(store, key))
            assert shown is not None and shown.value, (
                f"{key}: lost, {number} was acknowledged"
            )
            found = number_of(key, msgspec.json.decode(shown.value, type=str))
            assert found >= number, f"{key}: {found}, {number} was acknowledged"
        unfolded = store.result.unfolded
    finally:
        store.close()
    check_whole(copy / "kvs.sqlite")
    if state is None:
        return "beginning"
    return "folding" if unfolded else "receiving" if staged else ""


def read_large(path: Path, name: str) -> dict[str, bytes]:
    """Return the values of a store; check that they have pieces, and no others stay."""
    store = _store(path, name)
    store.open()
    try:
        store.clean_up_idle()
        versions = [store.load(one) for _, [one] in list(store.listed(""))]
        found = {one.key: from_stored(one.value or b"") for one in versions}
        assert all(one.sampled for one in versions)
    finally:
        store.close()
    check_whole(path / "kvs.sqlite")
    if found:
        with closing(sqlite3.connect(path / "kvs.sqlite")) as opened:
            [(count,)] = opened.execute("SELECT count(DISTINCT reference) FROM piece")
        assert count == len(found), f"{count} values have pieces, not {len(found)}"
    return found


def read_keys(path: Path, name: str) -> set[str]:
    """Return the keys of a store and its log."""
    flush_log(_store(path, name), Name(name))
    check_whole(path / "kvs.sqlite")
    with closing(_store(path, name)) as store:
        store.open()
        return {key for key, _ in store.listed("")}


def _store(path: Path, name: str) -> SqliteStorage:
    return SqliteStorage(
        path, name=Name(name), fingerprints=FINGERPRINTS, thread=CallersThread()
    )


def _staged(database: Path) -> int:
    if not database.exists():
        return 0
    with closing(sqlite3.connect(f"{database.as_uri()}?mode=rw", uri=True)) as opened:
        query = "SELECT count(*) FROM version WHERE stage != 0"
        return int(opened.execute(query).fetchone()[0])
