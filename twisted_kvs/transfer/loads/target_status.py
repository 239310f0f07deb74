"""What an import learns from ``/kvs/status``: the cap."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from twisted_kvs.client import Client, KVSError
from twisted_kvs.client.copying import status_of
from twisted_kvs.client.errors import BadAnswer
from twisted_kvs.core.errors import Forbidden, NotFound, Unauthorized
from twisted_kvs.core.settings import NO_EVICTION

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

    def __init__(self, client: Client, warn: Callable[[str], object]) -> None:
        """:raises KVSError: if no node answers."""
        self._client, self._warn, self._status_error = client, warn, ""
        self._evicted_before: dict[str, int] = {}
        """How many keys each member had evicted; empty without a cap."""
        try:
            status = status_of(client)
            if "version_vector" not in status:
                raise BadAnswer("the answer is not that of a node")
        except (BadAnswer, Forbidden, NotFound, Unauthorized) as error:
            # Go on without the status: the access token may lack the right, or an HTTP
            # gateway may block operators' paths.
            self._status_error = str(error)
            return
        data = status.get("data", {})
        if data.get("bytes_max") or data.get("other_caps"):
            self._evicted_before = {
                name: _evicted(member) for name, member in self._members(status)
            }

    @property
    def may_have_cap(self) -> bool:
        return bool(self._status_error or self._evicted_before)

    def room_for(self, size: float) -> Room:
        """Ask the members what would happen if any one group got ``size`` bytes."""
        if not self._evicted_before:
            return Room(is_exceeded=False, may_evict=self.may_have_cap)
        status = status_of(self._client)
        members = dict(self._members(status))
        nodes = [one for x in members.values() for one in x.get("groups") or [x]]
        usages = [one["data"] for one in nodes if one.get("role") == "replica"]
        full = [
            use for use in usages if 0 < (use["bytes_max"] or 0) < use["bytes"] + size
        ]
        will_evict = any(one["policy"] != NO_EVICTION for one in full)
        is_known = members.keys() >= {*status["alive"]}
        return Room(any(one["bytes"] for one in full), will_evict or not is_known)

    def evictions(self) -> str:
        """Return a sentence if a cap has evicted keys since the import began."""
        if error := self._status_error:
            self._status_error = ""
            self._warn(f"evictions by a cap may go unnoticed: /kvs/status: {error}")
        for _ in range(int(EVICTION_S / _POLL_S) if self._evicted_before else 0):
            members = self._members(status_of(self._client))
            # A lower count means that the member has restarted, and counts from 0.
            counts = [(_evicted(x), self._evicted_before.get(n, 0)) for n, x in members]
            count = sum(now - then if now >= then else now for now, then in counts)
            if count:
                return (
                    f"the cap has evicted {count} keys during the import; raise "
                    "KVS_DATA_BYTES_MAX, and import again"
                )
            if not any(_will_evict(one["data"]) for _, one in members):
                break
            time.sleep(_POLL_S)
        return ""

    def _members(self, status: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
        """
        Return the status of each member that answers, with its own eviction count.
        """
        statuses = {status["name"]: status}
        for name in status["alive"]:
            if name not in statuses:
                with suppress(KVSError):
                    statuses[name] = status_of(self._client, name)
        return list(statuses.items())


def _evicted(status: dict[str, Any]) -> int:
    return int(status["data"]["evicted_keys"])


def _will_evict(data: dict[str, Any]) -> bool:
    is_above = 0 < int(data["bytes_max"] or 0) < int(data["bytes"])
    return is_above and str(data["policy"]) != NO_EVICTION
