"""
Joining a cluster: a new node asks its seeds, the members named by ``KVS_JOIN``, to add
it (R37).

Invariant: the joining node never changes its own view.  A member adds it, as for
``update_view``, and the view arrives with a message of that member.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadPeerMessage, PeerError
from twisted_kvs.core.messages.peer import Join, PeerAnswer, Refused

from .messenger import Messenger

RETRY_S = 1.0
"""The pause before the next attempt to join, after all seeds were asked in vain."""
LOG_AGAIN_S = 60.0
"""How often an unchanged reason for not joining through a seed is logged again."""


class SeedJoin:
    """Asks one seed after the other to add this node, until it has a view."""

    _log = Logger()

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        *,
        messenger: Messenger,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._runtime = runtime
        self._members = members
        self._messenger = messenger
        self._is_stopping = is_stopping
        self._ask_at = -math.inf
        """When to ask the seeds next; infinite while they are being asked."""
        self._problems: dict[Name, str] = {}
        self._logged_at: dict[Name, float] = {}

    @property
    def obstacle(self) -> str | None:
        """
        Why this node has not joined its cluster yet; None if it is not trying to join.
        """
        if not self._members.joining:
            return None
        return "; ".join(
            f"cannot join through {seed}: {self._problems.get(seed, 'no answer yet')}"
            for seed in self._members.seeds.names
        )

    def start(self) -> None:
        """
        Begin to join through the seeds, or warn if the store belongs to a cluster that
        contains none of them.
        """
        view, seeds = self._members.view, self._members.seeds.names
        if view and seeds and not any(map(view.knows, seeds)):
            self._log.warn(
                "KVS_JOIN is ignored, as this node has stored the view of a cluster "
                "without these nodes: {view}; to join another cluster, start it with "
                "an empty data directory",
                view=", ".join(view.order),
            )
        self.beat()

    def beat(self) -> None:
        """
        Ask the seeds to add this node, if it is still joining and a retry is due;
        returns at once.
        """
        if self._members.joining and self._runtime.now() >= self._ask_at:
            self._ask_at = math.inf
            ensureDeferred(self._ask_seeds())

    async def _ask_seeds(self) -> None:
        try:
            for seed in self._members.seeds.names:
                problem = await self._join_through(seed)
                if not self._members.joining or self._is_stopping():
                    break
                self._report(seed, problem)
        except Exception:
            self._log.failure("internal error while joining; trying again")
        self._ask_at = self._runtime.now() + RETRY_S

    async def _join_through(self, seed: Name) -> str:
        """Ask a seed to add this node; return the reason if no view has arrived."""
        me, header = self._members.me, self._messenger.header
        try:
            answer = await self._ask(seed, Join(header()))
        except BadPeerMessage as error:
            return f"{error} {self._advice_on_secret()}"
        except PeerError as error:
            return f"it does not answer ({error}); check KVS_JOIN and the network"
        if isinstance(answer, Refused):
            return answer.message
        return f"its view has not arrived; does another process use the name {me}?"

    def _advice_on_secret(self) -> str:
        cause = "This node has no secret:"
        if self._members.seeds.has_secret:
            cause = "If this node has the wrong secret,"
        return (
            f"{cause} start it with the cluster's KVS_SECRET_FILE or KVS_SECRET, and "
            "with a new data directory"
        )

    async def _ask(self, seed: Name, request: Join) -> PeerAnswer:
        settings = self._runtime.settings
        connect_s = settings.gossip_connect_s
        return await self._messenger.ask(
            seed, request, connect_s=connect_s, total_s=connect_s + settings.request_s
        )

    def _report(self, seed: Name, problem: str) -> None:
        now = self._runtime.now()
        is_new = problem != self._problems.get(seed)
        if is_new or now - self._logged_at[seed] >= LOG_AGAIN_S:
            self._problems[seed], self._logged_at[seed] = problem, now
            self._log.warn(
                "cannot join through {seed}: {problem}",
                seed=seed,
                problem=problem,
            )
