"""
What a node reports about itself: ``GET /kvs/status``.

The status is not part of the API for clients: fields may be added at any time.

Rules: R29, protocol version; R37, nodes that join by themselves.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.core.release import RELEASE
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.requests.majority.keys import MajorityKeys
from twisted_kvs.requests.steps.pattern_advice import PatternAdvice
from twisted_kvs.runtime.environment import Runtime

from .member_status import MemberStatus
from .peer_status import PeerStatus
from .store_status import StoreStatus


@define(eq=False, repr=False, slots=False)
class NodeStatus:
    """Says which node this is and how it is set up, and adds the other sections."""

    _runtime: Runtime
    _replica: Replica
    _protocol: CommonProtocol
    _advice: PatternAdvice
    _majority: MajorityKeys
    _member_status: MemberStatus
    _store_status: StoreStatus
    _peer_status: PeerStatus

    def status(self) -> dict[str, object]:
        """
        Return the state of the node and what it knows of its peers, to encode as JSON.

        Names of fields are stable.  Durations are by the monotonic clock.  ``lag_s`` is
        the age of the oldest write of this node that a peer has not confirmed: 0 if
        there is none, null for a proxy.  ``compaction.blocked_s`` maps the members that
        block compaction to seconds;
        ``compaction.missing`` maps writers to the counter of their last missing write
        that later writes depend on.  ``protocol.held_back_by`` lists the members that
        keep the cluster from using the version that this node speaks.  The
        ``release`` of a peer is null until this node has heard from it.  ``joining``
        says why the node has not joined its cluster yet, or is null.
        """
        return {
            "name": self._runtime.me,
            "release": RELEASE,
            "actor": self._replica.actor,
            "boot_id": f"{self._runtime.boot_id:016x}",
            **self._member_status.roles(),
            "key_patterns": self._key_patterns(),
            **self._member_status.view(),
            **self._store_status.contents(),
            "protocol": {
                "version": self._protocol.version,
                "speaks": self._protocol.speaks,
                "held_back_by": self._protocol.held_back_by,
            },
            **self._store_status.health(),
            **self._peer_status.comparison(),
        }

    def _key_patterns(self) -> dict[str, object]:
        settings, advice, majority = (
            self._runtime.settings,
            self._advice,
            self._majority,
        )
        return {
            "id_keys": list(settings.id_keys),
            "ordered_keys": list(settings.ordered_keys),
            "majority_keys": list(settings.majority_keys),
            "majority_keys_wait": majority.obstacle() if majority.patterns else None,
            "other_patterns": advice.mismatched_peers(),
            "libraries_at_risk": list(advice.at_risk),
            "advised_id_keys": list(advice.advised.id_keys),
            "advised_ordered_keys": list(advice.advised.ordered_keys),
            "advised_majority_keys": list(advice.advised.majority_keys),
        }
