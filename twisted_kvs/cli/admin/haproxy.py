"""
The HAProxy configuration that leads Redis clients with one URL to the primary.

New connections go to the primary of the main side, else to any node of that side, else
to the first node that is ready.  So in a partition all balancers that reach the same
nodes use the same side (``operators/sides.py``).

``deploy/haproxy.cfg`` and the chart's file repeat the public blocks of this module.

Invariant: health checks only choose the node for a new connection.  They never refuse a
connection.  They never close a connection either, because its client would repeat a
command.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from twisted_kvs.core.causality import Name
from twisted_kvs.core.names import ip_version

GENERATED = b"# kvs init rewrites this file unless you remove this line.\n"
BALANCER_HOST, BALANCER_PORT = "127.0.0.1", 6378
FILE_LIMIT = """\
    # For about 10,000 clients.  HAProxy allocates for each file that it may open.
    fd-hard-limit 20000
"""
DEFAULTS = """\
    # HAProxy ignores tcp-ut in default-server, and for a name without ipv4@.
    .if feature(EPOLL)  # Linux
        # Only a machine that is gone takes no data for so long: a slow node reads on.
        setenv DEAD_AFTER "tcp-ut 12s"
    .else
        setenv DEAD_AFTER enabled
    .endif

defaults
    mode tcp
    option redispatch 1
    # A node that has just died may be tried under three names.
    retries 5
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
        srvtcpka-idle 4s
        srvtcpka-intvl 2s
        srvtcpka-cnt 4
    .endif
"""
DEAD_AFTER = '"${DEAD_AFTER[*]}"'
CHECKS = """\
    # Server primary-1 is checked at /health/primary, main-1 at /health/main, and so on.
    # Only the first backup that passes is used, and so only one side of a partition.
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
global
{FILE_LIMIT}{DEFAULTS}"""
_YES, _NO = (
    " || ".join(f'streq("$DNS",{word})' for word in words.split())
    for words in ("1 true yes on", "0 false no off")
)
_NAMES = f"""\
    default-server init-addr libc,none

# Only on request, because HAProxy then drops names that DNS lacks, as from /etc/hosts.
.if {_YES}
    default-server resolvers system
.elif strneq("$DNS",) && !({_NO})
    .alert "KVS_BALANCER_DNS: expected 1, true, yes or on, or 0, false, no or off"
.endif

resolvers system
    .if !({_NO})
        parse-resolv-conf  # If /etc/resolv.conf is missing, set KVS_BALANCER_DNS=0.
    .endif
    # Keep the addresses while DNS fails.
    hold nx 24d
    hold timeout 24d
    hold refused 24d
    hold other 24d
""".replace("$DNS", "$KVS_BALANCER_DNS")
_BY_DNS = f"""
# If no node answers at an address from HAProxy's start, use those that DNS has now.
backend dns
{CHECKS}{TLS_CHECKS}\
    default-server inter 5s resolvers system resolve-prefer ipv4 init-addr none"""
_LOCAL = """\
    # If no name has an address, try this machine.  Clients verify that it is a node.
    # No checks, since another program may have these ports.
    option allbackups"""


def haproxy_config(redis_ports: Mapping[Name, int]) -> bytes:
    """Return the configuration for some nodes, given the Redis port of each."""
    return GENERATED + "\n".join([*_lines(redis_ports), ""]).encode()


def _lines(redis_ports: Mapping[Name, int]) -> Iterator[str]:
    checked, unchecked, by_name, any_family, local_ports = [], [], [], [], set()
    for number, (node, redis_port) in enumerate(sorted(redis_ports.items()), 1):
        host, _, port = node.rpartition(":")
        # Without allow-dup-ip, DNS gives an address to only one server of a backend.
        # Each default-server line resets this option.
        family = "" if ip_version(node) else "ipv4@"
        dup = " resolve-opts allow-dup-ip" if family else ""
        checked.append(f"{number} {family}{host}:{redis_port} port {port}{dup}")
        unchecked.append(f"{number} {family}{host}:{redis_port}{dup}")
        if family:
            by_name.append(checked[-1])
            any_family.append(f"{number} {host}:{redis_port}{dup}")
            local_ports.add(redis_port)
    yield _HEAD + (_NAMES if by_name else "")
    yield "frontend redis"
    yield f'    bind "${{KVS_BALANCER-{BALANCER_HOST}:{BALANCER_PORT}}}"'
    for_names = ["dns", "unchecked", "unresolved"] if by_name else ["unchecked"]
    *backends, last = "checked", *for_names
    for backend in backends:
        yield f"    use_backend {backend} if {{ nbsrv({backend}) gt 0 }}"
    yield f"    default_backend {last}\n"
    yield f"backend checked\n{CHECKS}{TLS_CHECKS}"
    yield from (f"    server primary-{one} {DEAD_AFTER}" for one in checked)
    yield from (f"    server main-{one} backup {DEAD_AFTER}" for one in checked)
    yield from (f"    server ready-{x} backup inter 5s {DEAD_AFTER}" for x in checked)
    if by_name:
        yield _BY_DNS
        yield from (f"    server main-{one} {DEAD_AFTER}" for one in by_name)
        yield from (f"    server ready-{one} backup {DEAD_AFTER}" for one in by_name)
    yield "\n# If all checks fail, clients wait for a node that accepts connections."
    yield "backend unchecked"
    yield from (f"    server any-{one} {DEAD_AFTER}" for one in unchecked)
    if by_name:
        yield "\n# If no name has an IPv4 address.\nbackend unresolved"
        yield from (f"    server any-{one} {DEAD_AFTER}" for one in any_family)
        yield _LOCAL
    for local in sorted(local_ports):
        yield f"    server local-{local} 127.0.0.1:{local} backup {DEAD_AFTER}"
