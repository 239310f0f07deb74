"""
The options that ``kvs init`` remembers, and the settings that they give a node.

Rule: R37, nodes that join by themselves.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.patterns import PatternSettings, parse_patterns
from twisted_kvs.core.names import PORT_MAX, ip_version, split_name
from twisted_kvs.service.configuration.addresses import REDIS_PORT
from twisted_kvs.service.configuration.options import REPLICAS_MAX
from twisted_kvs.slots import SlotRange

PLAN, CLIENT_ENV, NODE_ENV = "cluster.json", "client.env", "node.env"
SECRET, AUTH, GITIGNORE = "secret", "auth", ".gitignore"
CA_CERT, CA_KEY, NODE_CERT, NODE_KEY = "ca.crt", "ca.key", "node.crt", "node.key"
LINE_BYTES_MAX = 64 * 1024 - 1
"""The longest line that ``docker run --env-file`` reads."""


class ClusterPlan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """
    The content of ``cluster.json``: the options of the first ``kvs init``.

    Later calls reuse them when they add nodes.
    """

    view: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1)]
    """The founders of the cluster; all other nodes join it later."""
    replicas: Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)] = 3
    redis_port: Annotated[int, msgspec.Meta(ge=0, le=PORT_MAX)] = REDIS_PORT
    """The first port for Redis clients; 0: the nodes have no Redis port."""
    names: tuple[str, ...] = ()
    """Extra host names for every node's certificate, such as a load balancer's."""
    groups: int = 1
    id_keys: tuple[str, ...] = ()
    ordered_keys: tuple[str, ...] = ()
    majority_keys: tuple[str, ...] = ()
    local_keys: tuple[str, ...] = ()
    exempt_keys: tuple[str, ...] = ()

    @property
    def patterns(self) -> PatternSettings:
        return PatternSettings._make(
            getattr(self, name) for name in PatternSettings._fields
        )

    def encode(self) -> bytes:
        return msgspec.json.format(msgspec.json.encode(self)) + b"\n"

    def founding_lines(self) -> list[str]:
        """Return the lines of ``node.env`` by which a node founds the cluster."""
        return [f"K={self.replicas}", f"VIEW={','.join(self.view)}"]

    def seeds_of(self, founder: Name, nodes: Sequence[Name]) -> list[Name]:
        """
        Return a founder's seeds: the nodes that it asks to add it if it loses its disk.

        A founder is a node in ``VIEW``.  It needs no seeds as long as ``VIEW`` names
        all nodes.
        """
        has_grown = not {*nodes} <= {*self.view}
        return [node for node in nodes if has_grown and node != founder]

    def http_ports(self, node: Name) -> range:
        """Return all HTTP ports of a node: the one in its name, and one per group."""
        _, port = split_name(node)
        last_offset = SlotRange(self.groups - 1, self.groups).port_offset
        return range(port, port + last_offset + 1)

    def redis_ports(self, first: int) -> range:
        """Return a node's Redis ports, one per group; none if ``first`` is 0."""
        return range(first, first + self.groups if first else 0)


def join_lines(seeds: Sequence[Name]) -> list[str]:
    """Return the line of ``node.env`` that names these seeds, if there are any."""
    return [f"KVS_JOIN={','.join(seeds)}"] if seeds else []


def pattern_lines(patterns: PatternSettings) -> list[str]:
    """Return the lines with key patterns; refuse patterns that would be misread."""
    for setting in patterns:
        parse_patterns(",".join(setting))
    lines = patterns.lines()
    for line in lines:
        name = line.partition("=")[0]
        if line.endswith(" '"):
            raise BadConfiguration(
                f"{name} would end with a space, which a node ignores; write it as [ ]"
            )
        if len(line.encode()) > LINE_BYTES_MAX:
            raise BadConfiguration(
                f"{name} would be too long for Docker; expected patterns of less than "
                "64 KiB in all"
            )
    return lines


def node_settings(
    plan: ClusterPlan,
    node: Name,
    redis_port: int,
    seeds: Sequence[Name],
    *,
    site: str,
) -> bytes:
    """
    Return the content of a node's ``node.env``.

    Values have no quotes, since Docker would keep them.  Only key patterns are quoted,
    or systemd would drop their backslashes.
    """
    # Announce the host name to Redis clients: the certificate lacks the IP address.
    announce = f"KVS_REDIS_ANNOUNCE={split_name(node)[0]}:{redis_port}"
    lines = [
        "# For kvs serve --env-file, systemd's EnvironmentFile and docker --env-file.",
        "# With the latter two, the working directory must be that of this file.",
        f"IPPORT={node}",
        *(plan.founding_lines() if node in plan.view else []),
        *join_lines(seeds),
        *([f"KVS_SITE={site}"] if site else []),
        *pattern_lines(plan.patterns),
        *([f"KVS_GROUPS={plan.groups}"] if plan.groups > 1 else []),
        *([f"KVS_REDIS_LISTEN={redis_port}"] if redis_port else []),
        *([announce] if redis_port and not ip_version(node) else []),
        f"KVS_SECRET_FILE={SECRET}",
        f"KVS_AUTH_FILE={AUTH}",
        f"KVS_TLS_CERT={NODE_CERT}",
        f"KVS_TLS_KEY={NODE_KEY}",
        f"KVS_TLS_CA={CA_CERT}",
    ]
    return "\n".join([*lines, ""]).encode()
