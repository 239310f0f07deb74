"""The settings of a node: their names, descriptions, defaults and limits."""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.core.settings import EVICTION_POLICIES, MIB, NO_EVICTION, Settings
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.service.log.formats import FORMATS, LEVELS, LogStyle

ME_DEFAULT = "127.0.0.1:8080"
IN_CONTAINER = "container"
"""Value of ``KVS_LISTEN`` in the image: a node without a name of its own listens on all
addresses of the container, since its port can only be published from there."""
DATA_ROOT = "kvs-data"
"""Parent of a node's data directory if ``KVS_DATA_DIR`` is not set."""
DRAIN_DEFAULT_S = 1.0
ENV_FILE = "env-file"
ENV_FILE_DOC = (
    'file with lines of NAME=value, as "kvs init" writes it; they take precedence over '
    "the environment, and relative paths count from the file's directory"
)


@dataclass(frozen=True, slots=True)
class Variable:
    """A setting: the option takes precedence over the environment variable."""

    option: str
    """The command-line option, without the leading dashes."""
    name: str
    """The environment variable."""
    doc: str

    @property
    def shown(self) -> str:
        return f"{self.name} (--{self.option})"


@dataclass(frozen=True, slots=True)
class Limit(Variable):
    """A numeric field of ``Settings`` that an operator may set, with its range."""

    least: float
    most: float

    @property
    def field(self) -> str:
        return self.option.replace("-", "_")

    @property
    def whole(self) -> bool:
        return isinstance(self.least, int)


def _limit(field: str, doc: str, least: float, most: float) -> Limit:
    default = Settings.__dataclass_fields__[field].default
    option, name = field.replace("_", "-"), f"KVS_{field.upper()}"
    return Limit(option, name, f"{doc} (default: {default})", least, most)


K = Variable("replicas", "K", "number of replicas, 1 or more (default: 3)")
VIEW = Variable(
    "view",
    "VIEW",
    "ip:port of the cluster's first nodes, comma-separated, this one included "
    "(default: none, the node runs alone until it is added to a cluster)",
)
JOIN = Variable(
    "join",
    "KVS_JOIN",
    "ip:port of one or more members, comma-separated: a node without data asks them "
    "to add it, and refuses clients until then; it uses VIEW only if none of them has "
    "a cluster (default: none)",
)
IPPORT = Variable(
    "ipport",
    "IPPORT",
    f"ip:port at which other nodes reach this one (default: {ME_DEFAULT})",
)
SITE = Variable(
    "site",
    "KVS_SITE",
    "name of this node's site, such as berlin: each site has a replica, and its own "
    "primary for Redis clients (default: none)",
)
OLD_SITE = Variable(
    "old-site",
    "KVS_OLD_SITE",
    "only to change or remove KVS_SITE: the site that the data directory has",
)
LISTEN = Variable(
    "listen",
    "KVS_LISTEN",
    "port, ip:port or Twisted server endpoint (default: the address and port of "
    f"IPPORT, and loopback); {IN_CONTAINER}: all addresses of a container, unless "
    "IPPORT is a loopback address",
)
REDIS_LISTEN = Variable(
    "redis-listen",
    "KVS_REDIS_LISTEN",
    "port, ip:port or Twisted server endpoint for Redis clients, such as 6379 "
    "(default: none)",
)
REDIS_ANNOUNCE = Variable(
    "redis-announce",
    "KVS_REDIS_ANNOUNCE",
    "host:port at which Redis clients reach this node, for answers as a Sentinel "
    "(default: the IP address of IPPORT with the port of KVS_REDIS_LISTEN)",
)
REDIS_LOCAL = Variable(
    "redis-local",
    "KVS_REDIS_LOCAL",
    "conditional Redis commands and scripts run at the primary of the whole cluster, "
    "all others in this node's site; without KVS_SITE the node is its own site",
)
ID_KEYS = Variable(
    "id-keys",
    "KVS_ID_KEYS",
    "patterns of counters, such as *:next-id, whose increments return a number that no "
    "other node returns; the same on all nodes (default: none)",
)
LOCAL_KEYS = Variable(
    "local-keys",
    "KVS_LOCAL_KEYS",
    "patterns and databases, such as cache:*,3/*, whose Redis commands run at the "
    "primary of the site, not that of the whole cluster; the same on all nodes "
    "(default: none)",
)
ORDERED_KEYS = Variable(
    "ordered-keys",
    "KVS_ORDERED_KEYS",
    "exceptions among the local keys, such as *:lock, whose Redis commands run at the "
    "primary of the whole cluster; the same on all nodes (default: none)",
)
EXEMPT_KEYS = Variable(
    "exempt-keys",
    "KVS_EXEMPT_KEYS",
    "patterns and databases, such as docket:*, that a node never takes for the keys of "
    "a job library; the same on all nodes (default: none)",
)
MAJORITY_KEYS = Variable(
    "majority-keys",
    "KVS_MAJORITY_KEYS",
    "patterns and databases, such as lock:*, whose Redis commands are ordered, and "
    "in a partition run only on the side with most members; the same on all nodes "
    "(default: none)",
)
REDIS_SCRIPTS = Variable(
    "redis-scripts",
    "KVS_REDIS_SCRIPTS",
    "run Lua scripts of Redis clients (default: on)",
)
DATA_DIR = Variable(
    "data-dir",
    "KVS_DATA_DIR",
    "directory of the store; if empty, data is kept in memory only "
    f"(default: {DATA_ROOT}/<ip>_<port>)",
)
DATA_BYTES_MAX = Variable(
    "data-bytes-max",
    "KVS_DATA_BYTES_MAX",
    "cap on the keys and values of this machine, such as 512mb or 2GiB; the same on "
    "all nodes (default: 0, no cap)",
)
EVICTION_POLICY = Variable(
    "eviction-policy",
    "KVS_EVICTION_POLICY",
    f"which keys are evicted at the cap: {', '.join(EVICTION_POLICIES)} (default: "
    f"{NO_EVICTION}, writes fail)",
)
SECRET_FILE = Variable(
    "secret-file",
    "KVS_SECRET_FILE",
    "file with the cluster's secrets, one per line: the node signs with the first and "
    "accepts all; # begins a comment",
)
TLS_CERT = Variable(
    "tls-cert",
    "KVS_TLS_CERT",
    "PEM file with this node's certificate; turns on TLS for clients and between nodes",
)
TLS_KEY = Variable(
    "tls-key", "KVS_TLS_KEY", "PEM file with the private key of the certificate"
)
TLS_CA = Variable(
    "tls-ca",
    "KVS_TLS_CA",
    "PEM file with the CA of the nodes' certificates (default: KVS_TLS_CERT itself)",
)
TLS = Variable(
    "tls",
    "KVS_TLS",
    "require: TLS only; allow: also accept plain text, and use it with nodes that have "
    "no TLS (default: require, with a certificate)",
)
TLS_MODES = ("require", "allow")
AUTH_FILE = Variable(
    "auth-file",
    "KVS_AUTH_FILE",
    "file with the secrets that sign access tokens, one per line; clients then need a "
    'token, see "kvs token --help" (default: clients need none)',
)
LINK = Variable(
    "link",
    "KVS_LINK",
    'file from "kvs link add", the same on all nodes: makes this cluster a shop of a '
    "head office; to dial through an HTTP proxy, set KVS_LINK_PROXY (default: no link)",
)
CORS_ORIGINS = Variable(
    "cors-origins",
    "KVS_CORS_ORIGINS",
    "web origins whose pages may use this node from a browser, comma-separated, such "
    "as https://app.example; * for all (default: none)",
)
ALLOWED_HOSTS = Variable(
    "allowed-hosts",
    "KVS_ALLOWED_HOSTS",
    "further public names under which a node without an auth file answers HTTP, "
    "comma-separated, such as kvs.example.com; * for all (default: none)",
)
GROUPS = Variable(
    "groups",
    "KVS_GROUPS",
    "1, 2, 4, 8 or 16, the same on all nodes: divide the keys among so many processes, "
    "which use the ports above this node's; it can be raised, but not lowered "
    "(default: 1)",
)
SPREAD = Variable(
    "spread",
    "KVS_SPREAD",
    "balance load: replicas forward requests to each other, so that all handle the "
    "same number",
)
DRAIN = Variable(
    "drain-s",
    "KVS_DRAIN_S",
    "seconds for which the node still answers after the signal to stop, while it "
    f"reports that it is not ready (default: {DRAIN_DEFAULT_S})",
)
LOG_FORMAT = Variable(
    "log-format",
    "KVS_LOG_FORMAT",
    f"format of the log: {' or '.join(FORMATS)} (default: {FORMATS[0]})",
)
LOG_LEVEL = Variable(
    "log-level",
    "KVS_LOG_LEVEL",
    f"lowest level to log: {', '.join(LEVELS)} (default: {LogStyle().level})",
)
LOG_REQUESTS = Variable(
    "log-requests", "KVS_LOG_REQUESTS", "log one line for each client request"
)
SECRET = "KVS_SECRET"  # noqa: S105 - the name of the variable
LINK_PROXY = "KVS_LINK_PROXY"
"""
The variable with the HTTP proxy of a shop's link.  It has no command-line option,
since all users of a machine could read the proxy's password there.
"""
VARIABLES = (
    *(K, VIEW, JOIN, IPPORT, LISTEN, DATA_DIR, SECRET_FILE, AUTH_FILE, DRAIN),
    *(REDIS_LISTEN, REDIS_ANNOUNCE, CORS_ORIGINS, ALLOWED_HOSTS),
    *(GROUPS, SITE, OLD_SITE, LINK),
    *(ID_KEYS, LOCAL_KEYS, ORDERED_KEYS, MAJORITY_KEYS, EXEMPT_KEYS),
    *(TLS_CERT, TLS_KEY, TLS_CA, TLS),
    *(DATA_BYTES_MAX, EVICTION_POLICY),
    *(LOG_FORMAT, LOG_LEVEL),
)
FLAGS = (SPREAD, REDIS_LOCAL, REDIS_SCRIPTS, LOG_REQUESTS)
LIMITS = (
    _limit("value_bytes_max", "largest value, in bytes of UTF-8", 1, VALUE_BYTES_MAX),
    _limit(
        "requests_in_flight_max", "client requests in progress at once", 1, 1_000_000
    ),
    _limit(
        "connections_max",
        "client connections at once; if not set, lowered to fit memory and ulimit -n",
        16,
        1_000_000,
    ),
    _limit("streams_max", "streams at once, which stay open", 1, 1_000_000),
    _limit(
        "body_bytes_in_flight_max",
        "bytes of request bodies held at once; clients and peers are counted "
        "separately; if not set, lowered to fit memory",
        32 * MIB,
        2**40,
    ),
    _limit("write_copies", "disks that the answer to a write waits for", 1, 2),
    _limit(
        "redis_commit_ms",
        "if above 0, answer Redis writes before the sync, and commit them within so "
        "many milliseconds; the same on all nodes",
        0,
        500,
    ),
    _limit(
        "script_cpu_s", "seconds of CPU time that a Lua script may take", 0.01, 600.0
    ),
    _limit("gossip_interval_s", "seconds between gossip rounds", 0.05, 5.0),
    _limit(
        "dead_after_s",
        "seconds of silence after which a node is believed dead",
        1.0,
        60.0,
    ),
)
NAMES = (SECRET, LINK_PROXY, *(one.name for one in (*VARIABLES, *FLAGS, *LIMITS)))
"""The names of all environment variables that a node reads."""
