"""
The HAProxy configuration that leads Redis clients with one URL to the primary.

``deploy/haproxy.cfg`` and the chart's file repeat the public blocks of this module.

Invariant: health checks only choose the node for a new connection.  They never refuse
one.  They never close one either, because its client would repeat a command.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from twisted_kvs.core.causality import Name
from twisted_kvs.core.names import is_ip

GENERATED = b"# kvs init rewrites this file unless you remove this line.\n"
BALANCER_HOST, BALANCER_PORT = "127.0.0.1", 6378
DEFAULTS = """\
global
    # HAProxy ignores tcp-ut in default-server, and for a name without ipv4@.
    .if feature(EPOLL)  # Linux
        # Well above the 30 s for which a busy node may leave its input unread.
        setenv DEAD_AFTER "tcp-ut 70s"
    .else
        setenv DEAD_AFTER enabled
    .endif

defaults
    mode tcp
    option redispatch 1
    timeout connect 2s
    timeout check 2s
    timeout client 24d
    timeout server 24d
    # TCP finds machines that are gone.  The kernel of a paused process still answers.
    # Do not add shutdown-sessions: it cuts commands, which clients then send again.
    option tcpka
    .if feature(EPOLL)  # Linux
        # Short, because a pop is lost if its reply is sent to a dead client.
        clitcpka-idle 5s
        clitcpka-intvl 5s
        clitcpka-cnt 3
        srvtcpka-idle 10s
        srvtcpka-intvl 5s
    .endif
"""
DEAD_AFTER = '"${DEAD_AFTER[*]}"'
CHECKS = """\
    # The server primary-1 is checked at /health/primary, and ready-1 at /health/ready.
    option httpchk
    http-check send meth GET uri-lf /health/%[srv_name,field(1,-)]
    # A stopping node drains for one second, in which a check must notice it.
    default-server check inter 1s rise 1 fall 1
    # If a node refuses a connection, use the next node without waiting for a check.
    default-server observe layer4 error-limit 1 on-error mark-down
"""
TLS_CHECKS = """\
    # A check sends no secret, and must outlive a change of the CA.  Clients verify.
    # TLS 1.2 resumes a session without a key exchange, at a third of the CPU time.
    default-server check-ssl verify none ssl-max-ver TLSv1.2
"""
_HEAD = f"""\
# For HAProxy 2.6 or newer: haproxy -f FILE
# Redis clients connect to the address in KVS_BALANCER, with TLS as to a node.
{DEFAULTS}\
    default-server init-addr libc,none

# Only on request, because HAProxy then drops names that DNS lacks, as from /etc/hosts.
.if defined(KVS_BALANCER_DNS)
    default-server resolvers system
resolvers system
    parse-resolv-conf
    # Keep the addresses while DNS fails.
    hold nx 24d
    hold timeout 24d
    hold refused 24d
    hold other 24d
.endif

frontend redis
    bind "${{KVS_BALANCER-{BALANCER_HOST}:{BALANCER_PORT}}}"
    use_backend checked if {{ nbsrv(checked) gt 0 }}
    default_backend unchecked

backend checked
    option allbackups
{CHECKS}{TLS_CHECKS}"""


def haproxy_config(redis_ports: Mapping[Name, int]) -> bytes:
    """Return the configuration for some nodes, given the Redis port of each."""
    return GENERATED + "\n".join([_HEAD, *_servers(redis_ports), ""]).encode()


def _servers(redis_ports: Mapping[Name, int]) -> Iterator[str]:
    checked, unchecked = [], []
    for number, (node, redis_port) in enumerate(sorted(redis_ports.items()), 1):
        host, _, port = node.rpartition(":")
        family = "" if is_ip(node) else "ipv4@"
        checked.append(f"{number} {family}{host}:{redis_port} port {port}")
        # Without the family, so that a name with only an IPv6 address is reached, too.
        unchecked.append(f"{number} {host}:{redis_port}")
    for server in checked:
        yield f"    server primary-{server} {DEAD_AFTER}"
    for server in checked:
        yield f"    server ready-{server} backup inter 5s {DEAD_AFTER}"
    yield "\n# If all checks fail, clients wait for a node that accepts connections."
    yield "backend unchecked"
    for server in unchecked:
        yield f"    server any-{server} {DEAD_AFTER}"
