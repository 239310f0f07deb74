"""
Route a request straight to the port of its key's group (shard); no I/O (G2).

Every port answers for all keys, so a wrong choice only costs time.

Invariant: the separate port of a group gets a request of the program, or an access
token, only if the client knows the machine by its name, and the port has answered a
probe with that name and its group.  Behind a port mapping, that port may belong to
another service.
"""

from __future__ import annotations

from twisted_kvs.slots import COUNTS, SlotRange, slot_of

from .arguments import Text
from .http1 import Response

PROBE_S = 0.25
"""Timeout for probing the port of a group; behind a firewall, one call takes this much
longer."""
AVOID_S = 30.0
"""For how many seconds a client probes no group (shard) port of a machine after a probe
or a request to one has failed; it uses the public port meanwhile."""
_GROUPS = {str(count): count for count in COUNTS}
_PORT_MAX = 65535


class OwnPorts:
    """
    What a client knows of one machine's groups (shards), and which ports it reaches.

    Threads share it without a lock: a lost change costs a probe, or a detour.
    """

    def __init__(self, url: str) -> None:
        """
        Begin to track a machine's groups (shards); assume that it has only one, until
        an answer says otherwise.

        :param url: the machine's public port, as the program has named it.
        """
        self._name = url.partition("//")[2].lower()
        port = self._name.rpartition(":")[2]
        self._port = int(port) if port.isdecimal() else _PORT_MAX
        """The machine's public HTTP port; the ports of its groups (shards) follow it.
        If the URL has a path or no port, as with ``KVSClient`` it may, this is 65535,
        so that no group port exists and all requests go to the URL."""
        self._share = SlotRange()
        self._reached: set[int] = set()
        self._avoided_until = float("-inf")

    def port_of(self, key: Text) -> int | None:
        """
        Return the HTTP port of the group (shard) that stores a key; None if the machine
        has only one group.
        """
        groups = self._share.groups
        if groups == 1:
            return None
        group = self._share.owner(
            slot_of(key.encode() if isinstance(key, str) else key)
        )
        return self._port + SlotRange(group, groups).port_offset

    def is_reached(self, port: int) -> bool:
        """
        Whether the port of a group (shard) is usable: it has answered a probe, and no
        group port of the machine has failed since.
        """
        return port in self._reached

    def begin_probe(self, now: float) -> bool:
        """
        Return whether the client may now send a probe, a request that tests whether it
        can reach the separate port of a group (shard).

        If so, the probe counts as failed until ``end_probe`` accepts its answer.
        """
        if now < self._avoided_until:
            return False
        self._avoided_until = now + AVOID_S
        return True

    def end_probe(self, port: int, response: Response) -> None:
        """
        Mark the separate port of a group (shard) as usable if its answer to the
        client's probe names the expected machine and group.
        """
        expected = f"{self._share.groups}; {self._name}; {port - self._port - 1}"
        if response.headers.get("kvs-groups", "").lower() == expected:
            self._reached.add(port)
            self._avoided_until = float("-inf")

    def failed(self, now: float) -> None:
        """
        Record that the separate port of a group (shard) has not answered.  For
        ``AVOID_S``, the client then uses only the machine's public port.
        """
        self._reached, self._avoided_until = set(), now + AVOID_S

    def learn(self, response: Response) -> None:
        """
        Update the number of groups (shards) on the machine from the ``KVS-Groups``
        header of an answer.
        """
        groups = self._groups_in(response)
        if groups != self._share.groups:
            self._share, self._reached = SlotRange(0, groups), set()

    def _groups_in(self, response: Response) -> int:
        count, name, *_ = *response.headers.get("kvs-groups", "").split("; "), ""
        groups = _GROUPS.get(count, 1) if name.lower() == self._name else 1
        return groups if self._port + groups <= _PORT_MAX else 1
