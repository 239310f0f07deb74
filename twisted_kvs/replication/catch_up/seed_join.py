"""
Lets an empty node join its cluster, and keeps it from founding a second one.

A new node asks its seeds, the members named by ``KVS_JOIN``, to add it.  The first node
of a cluster has no member to ask, and takes its view from the setting ``VIEW``.  But
that setting stays while the cluster grows::

    node A starts with VIEW=A; B joins; PUT k0 v
    A loses its disk, and restarts with VIEW=A and KVS_JOIN=B, while B is out of reach
    a new client: GET k0 at A; a new cluster of one would answer 404, not marked stale

So a node without a stored view asks its seeds first, even if ``VIEW`` names it.  Until
one adds it, it refuses clients and logs why.  When B answers, A joins and gets ``k0``.

Neither a timeout nor one empty seed shows that the cluster is new: any silent seed may
have the only data.

Invariant: a joining node gives itself a view only if ``VIEW`` names it, and every seed
has answered that it has no view.  Otherwise a member adds it, as for ``update_view``,
and the view arrives with a message of that member.

``Node`` calls ``start`` once and ``beat`` in each round, and reports ``obstacle`` as
the reason why it is not ready.

The cases are ``test_without_its_disk`` and ``test_an_empty_seed_is_not_enough`` in
``cluster/test_joins.py``.  All cases: ``docs/internals/protocol/membership.md``.

Rule: R37, nodes that join by themselves.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.view_changes import ViewChanges
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import BadPeerMessage, PeerError
from twisted_kvs.core.messages.peer import (
    Hello,
    HelloAnswer,
    Join,
    PeerAnswer,
    Refused,
    Standing,
)
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.runtime.environment import Runtime

RETRY_S = 1.0
"""The pause before the next attempt to join, after all seeds were asked in vain."""
LOG_AGAIN_S = 60.0
"""How often an unchanged reason for not joining through a seed is logged again."""
_NO_CLUSTER = "it has no cluster either; VIEW founds one when all seeds say so"
_ADVICE_TO_FOUNDER = (
    "; that seed may have the cluster's data, so this empty node waits in spite of "
    "VIEW: start the seed, or take it out of KVS_JOIN if it has no data"
)


@dataclass(eq=False, repr=False)
class SeedJoin:
    """Asks one seed after the other to add this node, until it has a view."""

    _log = Logger()

    runtime: Runtime
    members: Members
    first_view: View
    """The option VIEW; empty unless it names this node."""
    view_changes: ViewChanges
    standing: OwnStanding
    messenger: Messenger
    is_stopping: Callable[[], bool]

    def __post_init__(self) -> None:
        self._ask_at = -math.inf
        """When to ask the seeds next; infinite while they are being asked."""
        self._problems: dict[Name, str] = {}
        self._logged_at: dict[Name, float] = {}
        self._has_advised = False

    @property
    def obstacle(self) -> str | None:
        """
        Why this node has not joined its cluster yet; None if it is not trying to join.
        """
        if not self.members.joining:
            return None
        return "; ".join(
            f"cannot join through {seed}: {self._problems.get(seed, 'no answer yet')}"
            for seed in self.members.seeds.names
        )

    def start(self) -> None:
        """
        Begin to join through the seeds, or warn if the store belongs to a cluster that
        contains none of them.
        """
        view, seeds = self.members.view, self.members.seeds.names
        # Do not warn if VIEW is set: the seeds may be nodes that have yet to join.
        if view and seeds and not (self.first_view or any(map(view.knows, seeds))):
            self._log.warn(
                "KVS_JOIN is ignored, as this node has stored the view of a cluster "
                "without these nodes: {view}; to join another cluster, first remove "
                "this node from its own with kvs remove. If it is the only member, "
                "save its keys with kvs export instead, or they are lost. Then stop "
                "it, move its data directory away, and start it",
                view=", ".join(view.order),
            )
        self.beat()

    def beat(self) -> None:
        """
        Ask the seeds to add this node, if it is still joining and a retry is due;
        returns at once.
        """
        if self.members.joining and self.runtime.now() >= self._ask_at:
            self._ask_at = math.inf
            ensureDeferred(self._ask_seeds())
        if not (self.members.seeds.names or self._has_advised):
            self._advise_seeds()

    def _advise_seeds(self) -> None:
        """Warn once if this node has peers, and its settings name none of them."""
        peers = self.members.peers
        if (
            peers
            and not self.members.removed
            and self.first_view.members.isdisjoint(peers)
        ):
            self._has_advised = True
            self._log.warn(
                "the settings of this node name no other member, so without its data "
                "it would start as an empty store of its own; add KVS_JOIN={peers}",
                peers=",".join(sorted(peers)),
            )

    async def _ask_seeds(self) -> None:
        try:
            for seed in self.members.seeds.names:
                problem = await self._join_through(seed)
                if not self.members.joining or self.is_stopping():
                    break
                self._log_problem(seed, problem)
            else:
                if {*self._problems.values()} == {_NO_CLUSTER}:
                    self._create_cluster()
        except Exception:
            self._log.failure("internal error while joining; trying again")
        self._ask_at = self.runtime.now() + RETRY_S

    def _create_cluster(self) -> None:
        self._log.info("no seed has a cluster, so this node founds that of VIEW")
        self.standing.view_changed(self.view_changes.adopt(self.first_view, None))

    async def _join_through(self, seed: Name) -> str:
        """Ask a seed to add this node; return the reason if no view has arrived."""
        me, header = self.members.me, self.messenger.header
        try:
            answer = await self._ask(seed, Join(header()))
            is_refused = isinstance(answer, Refused)
            if is_refused and self.first_view and await self._is_joining(seed):
                return _NO_CLUSTER
        except BadPeerMessage as error:
            return f"{error} {self._advice_on_secret()}"
        except PeerError as error:
            problem = f"it does not answer ({error}); check KVS_JOIN and the network"
            return problem + (_ADVICE_TO_FOUNDER if self.first_view else "")
        if isinstance(answer, Refused):
            return answer.message
        return f"its view has not arrived; does another process use the name {me}?"

    async def _is_joining(self, seed: Name) -> bool:
        """Whether a seed has no view, and does not run as a cluster of one either."""
        answer = await self._ask(seed, Hello(self.messenger.header()))
        return (
            isinstance(answer, HelloAnswer)
            and answer.header.standing is Standing.LAGGING
            # An answer without vectors means that the seed has the same, empty view as
            # this node.
            and not (answer.vectors and answer.vectors.view)
        )

    def _advice_on_secret(self) -> str:
        cause = "This node has no secret:"
        if self.members.seeds.has_secret:
            cause = "If this node has the wrong secret,"
        return (
            f"{cause} start it with the cluster's KVS_SECRET_FILE or KVS_SECRET, and "
            "with a new data directory"
        )

    async def _ask(self, seed: Name, request: Join | Hello) -> PeerAnswer:
        settings = self.runtime.settings
        connect_s = settings.gossip_connect_s
        return await self.messenger.ask(
            seed, request, connect_s=connect_s, total_s=connect_s + settings.request_s
        )

    def _log_problem(self, seed: Name, problem: str) -> None:
        now = self.runtime.now()
        is_new = problem != self._problems.get(seed)
        if is_new or now - self._logged_at[seed] >= LOG_AGAIN_S:
            self._problems[seed], self._logged_at[seed] = problem, now
            self._log.warn(
                "cannot join through {seed}: {problem}",
                seed=seed,
                problem=problem,
            )
