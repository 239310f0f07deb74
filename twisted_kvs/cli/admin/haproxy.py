"""The HAProxy configuration that leads Redis clients with one URL to the primary."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from twisted_kvs.core.causality import Name
from twisted_kvs.core.names import is_ip

GENERATED = b"# kvs init rewrites this file unless you remove this line.\n"
_HEAD = """\
# For HAProxy 2.6 or newer: haproxy -f FILE, with ca.crt beside it.
# Redis clients connect to the address in KVS_BALANCER, with TLS as to a node.
global
    default-path config

resolvers system
    parse-resolv-conf
    # Keep an address while DNS fails, or if it never knew the name, as from /etc/hosts.
    hold nx 24d
    hold timeout 24d
    hold refused 24d
    hold other 24d

defaults
    mode tcp
    option tcpka
    option redispatch
    timeout connect 2s
    timeout check 2s
    timeout client 24d
    timeout server 24d
    default-server check check-ssl ca-file ca.crt inter 500ms rise 1 fall 2
    default-server on-marked-down shutdown-sessions init-addr libc,none

frontend redis
    bind "${KVS_BALANCER-127.0.0.1:6378}"
    use_backend primary if { nbsrv(primary) gt 0 }
    default_backend ready
"""


def haproxy_config(redis_ports: Mapping[Name, int]) -> bytes:
    """Return the configuration for some nodes, given the Redis port of each."""
    return GENERATED + "\n".join([_HEAD, *_backends(redis_ports)]).encode()


def _backends(redis_ports: Mapping[Name, int]) -> Iterator[str]:
    for check in "primary", "ready":
        yield f"backend {check}"
        yield f"    option httpchk GET /health/{check}"
        for number, (node, redis_port) in enumerate(sorted(redis_ports.items()), 1):
            host, _, port = node.rpartition(":")
            line = f"    server kvs{number} {host}:{redis_port} port {port}"
            yield line if is_ip(node) else f"{line} resolvers system"
        yield ""
