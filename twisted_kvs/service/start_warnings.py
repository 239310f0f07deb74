"""
The warnings at a node's start, about settings that are valid but unsafe.

Each sentence of ``docs/guide/guarantees.md`` holds under each setting, unless that page
names the setting as an exception, or the node warns of it here.  Settings that merely
have no effect are the subject of ``unused_settings.py``.
"""

from __future__ import annotations

from twisted_kvs.core.memory_limits import LEAST_BYTES, MIB
from twisted_kvs.core.names import is_loopback
from twisted_kvs.core.settings import Settings
from twisted_kvs.peers.sockets.certificates import Certificates

from .configuration.options import Configuration
from .configuration.variables import IN_CONTAINER


def start_warnings(
    configuration: Configuration, listen: str, certificates: Certificates | None
) -> list[str]:
    """
    Return the warnings that apply to a node's configuration.

    :param listen: the endpoint of the HTTP port.
    """
    settings, secrets, usual = configuration.settings, configuration.secrets, Settings()
    is_local = is_loopback(configuration.me) and "interface=" in listen
    in_memory = configuration.directory is None
    evicts_all = settings.evicts and settings.eviction_policy.startswith("allkeys")
    memory_mib = settings.memory.process_bytes // MIB
    table: tuple[tuple[object, str], ...] = (
        (
            memory_mib < LEAST_BYTES // MIB,
            f"each process of this node has only {memory_mib} MiB of memory, so large "
            f"values can get it killed; give it at least {LEAST_BYTES // MIB} MiB",
        ),
        (
            secrets.is_default and not configuration.lacks_secret,
            "this node uses the public default secret: anyone who reaches its port can "
            "pose as a member of the cluster, without an access token; give all nodes "
            "a secret, see KVS_SECRET_FILE, or kvs init for a new cluster",
        ),
        (
            secrets.accepts_default and not secrets.is_default,
            "this node still accepts the public default secret, so anyone can pose as "
            "a member; when all nodes sign with the new one, remove the line 'default' "
            "from KVS_SECRET_FILE and restart them",
        ),
        (
            "*" in configuration.origins and configuration.auth_file is None,
            "any web site can read and write all keys through the browsers of people "
            "who reach this node; let clients use tokens, see KVS_AUTH_FILE, or name "
            "the origins in KVS_CORS_ORIGINS",
        ),
        (
            certificates is not None and not certificates.expires(),
            "the certificate of this node has expired, or that of its CA: clients and "
            "other nodes do not connect; replace the file, see KVS_TLS_CERT and "
            "KVS_TLS_CA",
        ),
        (
            is_local and configuration.listen == IN_CONTAINER,
            "this node listens on a loopback address, so nothing outside the container "
            "reaches it, even if its port is published; to change this, set "
            "KVS_LISTEN, as in tcp:8080",
        ),
        (
            in_memory and settings.majority_keys,
            "KVS_MAJORITY_KEYS without a data directory: this node forgets its votes "
            "at each restart, so a lock can be granted twice; set KVS_DATA_DIR",
        ),
        (
            in_memory and settings.id_keys,
            "KVS_ID_KEYS without a data directory: after a restart, this node can "
            "return an id again; set KVS_DATA_DIR",
        ),
        (
            in_memory and settings.redis_commit_ms,
            "KVS_REDIS_COMMIT_MS without a data directory: a crash "
            "loses acknowledged writes for good; set KVS_DATA_DIR",
        ),
        (
            evicts_all and settings.id_keys,
            "KVS_EVICTION_POLICY also evicts counters of KVS_ID_KEYS, which then "
            "return their ids again; choose a volatile policy, or noeviction",
        ),
        (
            settings.redis_local,
            "with KVS_REDIS_LOCAL, Redis commands have no single order: a read can "
            "miss an acknowledged write, and INCR can return a number twice; list the "
            "keys that need an order in KVS_ORDERED_KEYS",
        ),
        (
            settings.dead_after_s < usual.dead_after_s,
            "KVS_DEAD_AFTER_S is below its default: a short delay can count as a node "
            "failure, in which a lock can be granted twice",
        ),
        (
            settings.dead_after_s > usual.dead_after_s,
            "KVS_DEAD_AFTER_S is above its default: after a node failure or a "
            "partition, commands can wait or fail for longer than the guarantees say",
        ),
        (
            settings.gossip_interval_s > usual.gossip_interval_s,
            "KVS_GOSSIP_INTERVAL_S is above its default: after a partition, the "
            "replicas can take longer to agree than the guarantees say",
        ),
        (
            # This is not in ``unused_settings.py``, whose lines have the level info and
            # would be dropped, too.
            configuration.log.requests
            and configuration.log.level not in ("debug", "info"),
            "KVS_LOG_REQUESTS has no effect, because requests are logged at the level "
            "info; lower KVS_LOG_LEVEL",
        ),
    )
    return [*(text for applies, text in table if applies), *configuration.warnings]
