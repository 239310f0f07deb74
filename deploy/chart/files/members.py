"""
Makes the members of a cluster follow the number of its pods; the chart's job.

Arguments: the name of the StatefulSet, the number of its pods, ``KVS_DRAIN_S``,
``KVS_GROUPS``, and what follows the name of a pod in that of its node.

New pods join by themselves.  This program does what only an operator may do: it removes
surplus nodes, and adds those again that it has removed before.  Members that are no
pods of the StatefulSet stay.  So does a node that has stopped with the last copy of
some data, as when its grace period was too short: its volume still has that data.
"""

from __future__ import annotations

import os
import re
import sys
import time
from typing import Any

from twisted_kvs.client import Client
from twisted_kvs.core.access_tokens import AccessToken, encode_token
from twisted_kvs.core.errors import KVSError
from twisted_kvs.service.auth_file import read_auth_file

POLL_S = 1.0
STOP_S = 5.0
"""A node has ended so long after its drain."""
TOKEN_S = 3600


def connect(name: str) -> Client:
    """Return a client of any ready node, with a new token."""
    [secret, *_] = read_auth_file(os.environ["KVS_AUTH_FILE"])
    rights = frozenset({"admin"})
    token = AccessToken("members-job", rights, "", int(time.time()) + TOKEN_S)
    return Client(f"{name}-client:8080", token=encode_token(token, secret))


def may_have_last_copy(status: dict[str, Any], node: str) -> bool:
    """Whether no live replica has caught up, or all lack writes of a stopped node."""
    known = {**status["peers"], status["name"]: status}
    serves = any(known[one]["standing"] == "serving" for one in status["replicas"])
    return not serves or bool(known[node].get("only_copies"))


def follow(client: Client, name: str, count: int, group: str, suffix: str) -> list[str]:
    """
    Make the changes that are possible now; return what is still to happen.

    :param group: the part of a query that chooses one; empty without groups.
    """
    status: dict[str, Any] = client.ask("GET", f"/kvs/status?{group}")
    members, alive = set(status["view"]), set(status["alive"])
    wanted = {f"{name}-{number}{suffix}" for number in range(count)}
    pods = set(filter(re.compile(rf"{name}-\d+{re.escape(suffix)}").fullmatch, members))
    # Only after a node has stopped: once it is removed, it refuses its last clients.
    stopped = sorted(pods - wanted - alive)
    needed = [node for node in stopped if may_have_last_copy(status, node)]
    changes = [("remove", node) for node in stopped if node not in needed]
    changes += [
        ("add", node) for node in sorted(wanted & set(status["numbers"]) - pods)
    ]
    pending = [
        f"waiting for {node} to stop"
        for node in sorted(pods - wanted)
        if node not in needed
    ]
    pending += [
        f"{node} has stopped, and may have the last copy of some data: keep its "
        "volume, raise nodes again, and run kvs remove before you lower it; or give "
        "the data up with kvs remove --force"
        for node in needed
    ]
    pending += [f"waiting for {node} to join" for node in sorted(wanted - alive)]
    # Otherwise the next upgrade could stop the last replica that has the data.
    known = {**status["peers"], status["name"]: status}
    pending += [
        f"waiting for {node} to catch up"
        for node in status["replicas"]
        if known[node]["standing"] != "serving"
    ]
    for kind, node in changes:
        try:
            path = f"/kv-store/update_view?type={kind}&{group}"
            client.ask("PUT", path, {"ip_port": node})
        except KVSError as error:
            pending.append(str(error))
        else:
            print(f"{kind} {node}: done", group)
    return pending


def main(name: str, count: int, drain_s: float, groups: int, suffix: str) -> None:
    """Return when members and replicas are right, and no stopping pod can join."""
    changed_at = time.monotonic()
    told: list[str] = []
    # Each group has a view of its own.
    queries = [f"group={number}" for number in range(groups)] if groups > 1 else [""]
    while time.monotonic() - changed_at < drain_s + STOP_S:
        time.sleep(POLL_S)
        try:
            with connect(name) as client:
                found = [follow(client, name, count, one, suffix) for one in queries]
            pending = list(dict.fromkeys(line for lines in found for line in lines))
        except KVSError as error:
            pending = [str(error)]
        if pending:
            changed_at = time.monotonic()
            if pending != told:
                print("; ".join(pending))
        told = pending
    print(f"all {count} pods are members")


if __name__ == "__main__":
    main(
        sys.argv[1], int(sys.argv[2]), float(sys.argv[3]), int(sys.argv[4]), sys.argv[5]
    )
