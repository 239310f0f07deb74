"""
Route a request straight to the port of its key's group; no I/O.

Each group (shard) has its own process and port on a machine.  Every port answers for
all keys, and relays a request for another group, so a wrong choice only costs time.

Invariant: the client sends a request or an access token to the port of a group only if
two things hold.  It knows the machine by its name, and the port has answered a probe
with that name and its group.  Behind a port mapping, that port may belong to another
service.

Rule: G2, groups.
"""

from __future__ import annotations

from twisted_kvs.client.arguments import Text
from twisted_kvs.slots import COUNTS, SlotRange, slot_of

from .http1 import Response

PROBE_S = 0.25
"""Timeout for probing the port of a group; behind a firewall, one call takes this much
longer."""
AVOID_S = 30.0
"""For how long after a failure the client uses only the machine's public port."""
_GROUPS = {str(count): count for count in COUNTS}
_PORT_MAX = 65535


class GroupPorts:
    """
    What a client knows of one machine's groups, and which ports it reaches.

    Threads share it without a lock: a lost update costs only a probe, or a relay.
    """

    def __init__(self, url: str) -> None:
        """
        Assume that the machine has one group, until an answer says otherwise.

        :param url: the machine's public port, as the program has named it.
        """
        self._name = url.partition("//")[2].lower()
        self._port = int(self._name.rpartition(":")[2])
        """The public port; the ports of the groups follow it."""
        self._slot_range = SlotRange()
        self._probed_ports: set[int] = set()
        self._avoided_until = float("-inf")

    def port_of(self, key: Text) -> int | None:
        """Return the port of the group that stores a key; None without groups."""
        groups = self._slot_range.groups
        if groups == 1:
            return None
        group = self._slot_range.owner(
            slot_of(key.encode() if isinstance(key, str) else key)
        )
        return self._port + SlotRange(group, groups).port_offset

    def is_reached(self, port: int) -> bool:
        """Whether a port has answered a probe, and no port has failed since."""
        return port in self._probed_ports

    def begin_probe(self, now: float) -> bool:
        """
        Return whether a group's port may be probed now.

        If so, the probe counts as failed until ``end_probe`` accepts its answer.
        """
        if now < self._avoided_until:
            return False
        self._avoided_until = now + AVOID_S
        return True

    def end_probe(self, port: int, response: Response) -> None:
        """Mark a port as usable if its answer names the expected machine and group."""
        expected = f"{self._slot_range.groups}; {self._name}; {port - self._port - 1}"
        if response.headers.get("kvs-groups", "").lower() == expected:
            self._probed_ports.add(port)
            self._avoided_until = float("-inf")

    def failed(self, now: float) -> None:
        """Use the public port for ``AVOID_S``: the port of a group has not answered."""
        self._probed_ports, self._avoided_until = set(), now + AVOID_S

    def learn(self, response: Response) -> None:
        """Update the number of groups from the ``KVS-Groups`` header of an answer."""
        groups = self._groups_in(response)
        if groups != self._slot_range.groups:
            self._slot_range, self._probed_ports = SlotRange(0, groups), set()

    def _groups_in(self, response: Response) -> int:
        count, name, *_ = *response.headers.get("kvs-groups", "").split("; "), ""
        groups = _GROUPS.get(count, 1) if name.lower() == self._name else 1
        return groups if self._port + groups <= _PORT_MAX else 1
