"""
Probes of peers: a single ``Hello`` message, in which two nodes exchange their state
headers.

Both nodes learn each other's place (rank) in the failover order of the primary,
and the sender learns whether it reaches the peer.

Rule: R23, the primary.
"""

from __future__ import annotations

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerError
from twisted_kvs.core.messages.peer import Hello, HelloAnswer, PeerAnswer, PeerRequest
from twisted_kvs.runtime.environment import Runtime

from .messenger import Messenger


class Probes:
    """Probes peers on demand; callers share the probe that is under way to a peer."""

    _log = Logger()

    def __init__(self, runtime: Runtime, messenger: Messenger) -> None:
        self._runtime = runtime
        self._messenger = messenger
        self._waiting: dict[Name, list[Deferred[bool]]] = {}

    def answers(self, peer: Name, limit_s: float) -> Deferred[bool]:
        """Return whether a peer answers a probe in time; the probe may take longer."""
        answered: Deferred[bool] = Deferred()
        answered.addTimeout(limit_s, self._runtime.clock, lambda *_: False)
        self.start(peer, answered)
        return answered

    def start(self, peer: Name, *answered: Deferred[bool]) -> None:
        """
        Probe a peer unless a probe is under way; the Deferreds in ``answered`` fire
        with whether it has answered.
        """
        if peer in self._waiting:
            self._waiting[peer] += answered
        else:
            self._waiting[peer] = list(answered)
            ensureDeferred(self._probe(peer))

    async def _probe(self, peer: Name) -> None:
        answer = None
        try:
            answer = await self.ask(peer, Hello(self._messenger.header()))
        except Exception:
            self._log.failure("internal error while probing {peer}", peer=peer)
        for answered in self._waiting.pop(peer):
            if not answered.called:
                answered.callback(answer is not None)

    async def ask(self, peer: Name, hello: Hello) -> HelloAnswer | None:
        """Send a probe that is not shared; return None if there is no proper answer."""
        answer = await self.try_request(peer, hello)
        return answer if isinstance(answer, HelloAnswer) else None

    async def try_request(self, peer: Name, request: PeerRequest) -> PeerAnswer | None:
        """Send a request with the time limits of a probe; return None if it fails."""
        settings = self._runtime.settings
        try:
            return await self._messenger.ask(
                peer,
                request,
                connect_s=settings.gossip_connect_s,
                total_s=settings.gossip_progress_s,
            )
        except PeerError:
            return None
