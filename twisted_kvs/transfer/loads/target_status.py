"""What an import learns from ``/kvs/status``: the cap."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import NamedTuple

from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.client.copying import status_of
from twisted_kvs.client.errors import BadAnswer
from twisted_kvs.core.errors import Forbidden, NotFound, Unauthorized
from twisted_kvs.core.settings import NO_EVICTION
from twisted_kvs.core.status import BadStatus, CapUsage, Status, parse_status

EVICTION_S, _POLL_S = 5.0, 0.25
"""How long to wait for a node above its cap to begin evicting, and how often to ask."""


class Room(NamedTuple):
    """What the caps of a cluster mean for data that is about to be added."""

    is_exceeded: bool
    """Whether a replica already has data, and the new data would exceed its cap."""
    may_evict: bool
    """False only if no replica will evict keys for the new data."""


class TargetStatus:
    """The cluster into which keys are imported, as it was before the import."""

    def __init__(self, client: Client) -> None:
        """:raises KVSError: if no node answers."""
        self._client, self._status_error = client, ""
        self._evicted_before: dict[str, int] = {}
        """How many keys each member had evicted; empty without a cap."""
        self.unseen_evictions = ""
        """Says so if the cluster may evict keys, and ``evictions`` cannot tell."""
        try:
            status = self._read()
        except (BadAnswer, BadStatus, Forbidden, NotFound, Unauthorized) as error:
            # Go on without the status: the access token may lack the right, or an HTTP
            # gateway may block operators' paths.
            self._status_error = str(error)
            if backup.may_evict(client):
                self.unseen_evictions = (
                    f"a cap may have evicted keys; /kvs/status: {error}"
                )
            return
        if status.data.bytes_max or status.data.other_caps:
            self._evicted_before = {
                name: one.data.evicted_keys
                for name, one in self._members(status).items()
            }

    @property
    def may_have_cap(self) -> bool:
        return bool(self._status_error or self._evicted_before)

    def room_for(self, size: float) -> Room:
        """Ask the members what would happen if any one group got ``size`` bytes."""
        if not self._evicted_before:
            return Room(is_exceeded=False, may_evict=bool(self.unseen_evictions))
        status = self._read()
        members = self._members(status)
        nodes = [one for x in members.values() for one in x.groups.answered or [x]]
        usages = [one.data for one in nodes if one.role == "replica"]
        full = [one for one in usages if _is_above_cap(one, size)]
        will_evict = any(one.policy != NO_EVICTION for one in full)
        is_known = members.keys() >= {*status.alive}
        return Room(any(one.bytes for one in full), will_evict or not is_known)

    def evictions(self) -> str:
        """Return a sentence if a cap has evicted keys since the import began."""
        for _ in range(int(EVICTION_S / _POLL_S) if self._evicted_before else 0):
            usages = {n: x.data for n, x in self._members(self._read()).items()}
            # A lower count means that the member has restarted, and counts from 0.
            counts = [
                (one.evicted_keys, self._evicted_before.get(name, 0))
                for name, one in usages.items()
            ]
            count = sum(now - then if now >= then else now for now, then in counts)
            if count:
                return (
                    f"the cap has evicted {count} keys during the import; raise "
                    "KVS_DATA_BYTES_MAX, and import again"
                )
            if not any(
                _is_above_cap(one) and one.policy != NO_EVICTION
                for one in usages.values()
            ):
                break
            time.sleep(_POLL_S)
        return ""

    def _read(self, member: str = "") -> Status:
        return parse_status(status_of(self._client, member))

    def _members(self, status: Status) -> dict[str, Status]:
        """
        Return the status of each member that answers, with its own eviction count.
        """
        statuses = {status.name: status}
        for name in status.alive:
            if name not in statuses:
                with suppress(KVSError):
                    statuses[name] = self._read(name)
        return statuses


def _is_above_cap(data: CapUsage, added: float = 0) -> bool:
    return 0 < (data.bytes_max or 0) < data.bytes + added
