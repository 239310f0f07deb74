"""Ways to break the log of a store, and its memtable (R62)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_LOG = "tests.storage.test_log."
_FILES = "tests.storage.sqlite.test_files."
_MEMTABLE = "tests.storage.sqlite.test_memtable."
_POWER_CUT = History(
    "advance milliseconds=2000; put node=n0; advance milliseconds=100; put node=n0; "
    "advance milliseconds=100; cut_power node=n0 draw=5; advance milliseconds=100"
)

MUTATIONS = (
    Mutation(
        "R62",
        "a commit is not synced",
        "        self._sync_or_refuse()\n        self._serial += 1",
        "        self._serial += 1",
        _POWER_CUT,
    ),
    Mutation(
        "R62",
        "a start ignores the commits of the log",
        "writing.recover(logged)",
        "writing.recover(())",
        _POWER_CUT,
    ),
    Mutation(
        "R62",
        "a start does not sync what a killed process has written",
        "            make_durable(path.with_name(LOG_FILE))\n",
        "",
        _FILES + "DamageTests.test_start_trusts_only_the_disk",
    ),
    Mutation(
        "R62",
        "a start reads records after a gap",
        "(start, record.previous) != (self.size, self.checksum)",
        "False",
        _LOG + "FileTests.test_gap",
    ),
    Mutation(
        "R62",
        "damage is taken for a torn end",
        "max(self._named_serial, record.serial)",
        "0",
        _FILES + "DamageTests.test_damage_after_a_power_cut",
    ),
    Mutation(
        "R62",
        "damage of the last commit goes unnoticed after a kill",
        "        self._progress.logged(self._serial)\n",
        "",
        _FILES + "DamageTests.test_damaged_file",
    ),
    Mutation(
        "R62",
        "the log keeps deleted values",
        "elif self._used_bytes and self.is_open:",
        "elif False:",
        _LOG + "FileTests.test_torn_record_is_erased",
    ),
    Mutation(
        "R62",
        "a point read shows rows that the memtable has removed",
        "if row[DOT] not in self._by_dot]",
        "]",
        _MEMTABLE + "LoggedTests.test_removal_of_a_stored_row",
    ),
    Mutation(
        "R62",
        "a snapshot mixes the memtable with a later commit",
        "connection.show(Memtable([]))",
        "pass",
        _MEMTABLE + "LoggedTests.test_snapshot_of_an_unpublished_commit",
    ),
    Mutation(
        "R62",
        "commits go into the log although the flush has failed",
        "fences, dropped\n            self._may_log = False",
        "fences, dropped",
        _MEMTABLE + "LoggedTests.test_locked_database",
    ),
    Mutation(
        "R62",
        "a start trusts a flush that is not synced",
        '            make_durable(path.with_name(f"{DATABASE_FILE}-wal"))\n',
        "",
        _FILES + "DamageTests.test_start_trusts_only_the_disk",
    ),
    Mutation(
        "R62",
        "a start trusts pages that the disk has failed to write",
        "_rewrite(file.fileno())",
        "pass",
        _FILES + "DamageTests.test_start_trusts_only_the_disk",
    ),
    Mutation(
        "R62",
        "the memtable outgrows the ballast",
        "max(1, min(rows, ROWS_MAX))",
        "ROWS_MAX",
        _FILES + "BallastTests.test_enough_for_a_flush",
    ),
)
