"""A store in memory for tests that decide when a commit ends, and how."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from twisted_kvs.core.replica.state import Commit, CommitResult, ReplicaState
from twisted_kvs.storage.sqlite.in_memory.store import MemoryStorage


class ManualStorage(MemoryStorage):
    """A commit becomes durable when ``flush`` is called."""

    def __init__(self) -> None:
        super().__init__()
        self._waiting: tuple[Commit, Deferred[CommitResult]] | None = None
        self._failures: list[BaseException] = []
        self.open()

    def open(self) -> ReplicaState | None:
        super().close()
        return super().open()

    @property
    def waiting(self) -> Commit | None:
        return None if self._waiting is None else self._waiting[0]

    def commit(self, commit: Commit) -> Deferred[CommitResult]:
        assert self._waiting is None, "one commit at a time"
        self._waiting = commit, Deferred()
        return self._waiting[1]

    def flush(self) -> bool:
        """End the pending commit; return whether there was one."""
        if self._waiting is None:
            return False
        (commit, done), self._waiting = self._waiting, None
        if self._failures:
            done.errback(self._failures.pop(0))
        else:
            super().commit(commit).chainDeferred(done)
        return True

    def copied(self) -> ManualStorage:
        """Return a backup of what is durable; it is not open."""
        made = ManualStorage()
        made.close()
        for name, content in self._files.contents.items():
            made._files.contents[name].resize(0)
            if content.size:
                made._files.contents[name].write(content.read(content.size, 0), 0)
        return made

    def fail_next(self, error: BaseException) -> None:
        """Let the next commit fail with ``error``; nothing of it is stored."""
        self._failures.append(error)

    def close(self) -> Deferred[None]:
        while self.flush():
            pass
        return super().close()

    def crash(self) -> None:
        """Lose the pending commit, whose Deferred never fires, and all snapshots."""
        self._waiting = None
        self._failures.clear()
        for snapshot in list(self._snapshots):
            snapshot.close()
