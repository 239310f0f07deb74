"""Lets the commands of the page "Run it in production" run on one machine."""

from __future__ import annotations

import sys
from pathlib import Path

from .harness import free_names

READY = "curl -skf --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null"
WAITING = {
    # Readers start each node in a terminal of its own, and wait for the last one.
    r"^.*kvs serve --env-file kvs-cluster/(.*)_(\d+)/.*$": (
        r"\g<0> &>> \1.log & started+=(https://\1:\2/health/ready)"
    ),
    r"& started.*\n(?!.*& started)": (
        rf'\g<0>for url in "${{started[@]}}"; do {READY} $url; done\n'
    ),
    r"^cp -a kvs-cluster .*": (
        r"kill $(jobs -p); wait; started=(); mv kvs-data kvs-data.lost; \g<0>"
    ),
    r"^.*kvs status$": (
        r'until [ $(\g<0> | grep -c "replica  serving") = 3 ]; do sleep 1; done; \g<0>'
    ),
    r"(?<=from https://)\S+": "...",
}


def changes_for_this_machine() -> tuple[str, dict[str, str]]:
    """Return a free network, and the changes that let the page run in it."""
    host, port = free_names(13)[0].split(":")
    network, redis_port = host.rpartition(".")[0], int(port) + 1
    return network, {
        r"\.venv/bin/|/opt/kvs/bin/": f"{Path(sys.executable).parent}/",
        r"(10\.0\.0\.\d+)(?=( 10[\d.]+)*$)": r"\1:8080",
        r"kvs init ": "kvs init --redis-port=6379 ",
        r"10\.0\.0\.": f"{network}.",
        r"(?<=[:_])8080\b": port,
        r"\b6379\b": str(redis_port),
        **WAITING,
    }
