"""The status of a node of the last release, and variations of it."""

from __future__ import annotations

from typing import Any

from twisted_kvs.core.status import Status, parse_status

NODE, DEAD, PEER = "10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"
STATUS: dict[str, Any] = {
    "name": NODE,
    "release": "0.10.0",
    "actor": f"{NODE}#00ff",
    "boot_id": "00",
    "role": "replica",
    "removed": False,
    "joining": None,
    "standing": "serving",
    "hindrance": None,
    "replica_count": 2,
    "replicas": [NODE, PEER],
    "primary": NODE,
    "no_primary_s": None,
    "site": None,
    "sites": {},
    "key_patterns": {
        "id_keys": [],
        "ordered_keys": [],
        "majority_keys": [],
        "majority_keys_wait": None,
        "other_patterns": [],
        "local_keys": [],
        "exempt_keys": [],
        "found_majority_keys": [],
        "crossing": {},
    },
    "view": [NODE, DEAD, PEER],
    "numbers": {NODE: 0, DEAD: 1, PEER: 4},
    "alive": [NODE, PEER],
    "undiallable": [],
    "undiallable_by": [],
    "version_vector": {f"{NODE}#00ff": 17, f"{DEAD}#0001": 4},
    "clock": {},
    "lamport": 3,
    "versions": 12,
    "size_bytes": 2_621_440,
    "data": {
        "bytes": 900,
        "bytes_max": None,
        "tombstone_bytes": 0,
        "policy": "noeviction",
        "evicted_keys": 0,
        "dropped_writes": 0,
        "refuses_writes": False,
        "other_caps": [],
        "bypassed": [],
    },
    "unfolded": 0,
    "floor": {},
    "compaction": {
        "stable": {},
        "passes": 0,
        "compacted": 0,
        "seals": 0,
        "blocked_s": {},
        "blocked_since": {},
        "waiting_bytes": 0,
        "missing": {},
    },
    "protocol": {"version": 12, "speaks": 12, "held_back_by": []},
    "commits": 9,
    "disk": {"free_bytes": None, "growth_bytes_per_s": 0.0, "full_in_s": None},
    "disk_full": False,
    "hash_mismatches": 0,
    "peers": {
        DEAD: {
            "alive": False,
            "site": None,
            "round_trip_s": None,
            "release": None,
            "auth_file": None,
            "heard_s_ago": None,
            "clock_ahead_s": None,
            "standing": "lagging",
            "hindrance": None,
            "lag_s": None,
            "writes_behind": None,
            "only_copies": 0,
            "equal": False,
        },
        PEER: {
            "alive": True,
            "site": None,
            "round_trip_s": 0.001,
            "release": "0.10.0",
            "auth_file": "same",
            "heard_s_ago": 0.31,
            "clock_ahead_s": -61.5,
            "standing": "serving",
            "hindrance": None,
            "lag_s": 1.25,
            "writes_behind": 7,
            "only_copies": 0,
            "equal": False,
        },
    },
    "group_count": 1,
    "other_group_counts": {},
    "similar_sites": {},
}


def status_with(**changes: object) -> Status:
    """Return ``STATUS`` with changes; a section keeps the fields that are not given."""
    return parse_status(_changed(STATUS, changes))


def _changed(old: Any, new: Any) -> Any:
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    return old | {name: _changed(old.get(name), one) for name, one in new.items()}
