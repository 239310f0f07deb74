"""Logs the problems with peers, which repeat with each message, at a limited rate."""

from __future__ import annotations

import math

from twisted.logger import Logger

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import KVSError
from twisted_kvs.runtime.environment import Runtime


class PeerProblems:
    """Limits the log lines for each kind of problem and each peer."""

    _log = Logger()

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._logged: dict[tuple[str, Name], float] = {}
        """When each repeated problem of a peer was last logged."""

    def warn(self, peer: Name, error: KVSError) -> None:
        """Log a problem with a peer, at most every ten seconds."""
        if self.may_log("failed", peer, every_s=10):
            self._log.warn(
                "message to or from {peer} failed: {error}", peer=peer, error=error
            )

    def may_log(self, problem: str, peer: Name, *, every_s: float) -> bool:
        """Return whether a line is due; if so, the caller must log it."""
        now = self._runtime.now()
        if now - self._logged.get((problem, peer), -math.inf) < every_s:
            return False
        self._logged[problem, peer] = now
        return True
