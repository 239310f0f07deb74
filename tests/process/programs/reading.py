"""
Fills a cluster, or loads its nodes with writes and with reads of the stored keys.

The readers are plain HTTP and Redis, which do not ask another node for a better answer.
They run from the moment that the file ``began`` exists until ``ended`` does.
"""

from __future__ import annotations

import os
import random
import socket
import ssl
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPSConnection
from itertools import count, islice
from pathlib import Path

from twisted_kvs.client import Client, backup

PAUSE_S = 0.1
"""Between the requests of one client, so that a small machine can also copy."""
ANSWER_S = 60.0
BUSY = 503, 504


def fill(keys: int) -> None:
    """Store keys whose values are their numbers."""
    lines = (b'{"key": "k/%d", "value": %d}\n' % (n, n) for n in range(keys))
    with Client() as client:
        # In parts, since a load has a minute from its last byte to its answer.
        while part := b"".join(islice(lines, 10_000)):
            backup.load(client, [part])


def over_http(node: str, keys: int, trust: ssl.SSLContext) -> Iterator[str]:
    """Write a key and read a stored one, for ever; yield the outcome of each read."""
    headers = {"Authorization": f"Bearer {os.environ['KVS_TOKEN']}"}
    with closing(HTTPSConnection(node, timeout=ANSWER_S, context=trust)) as http:
        for turn in count():
            http.request("PUT", f"/kv-store/load/{turn % 100}", "val=1", headers)
            http.getresponse().read()
            number = random.randrange(keys)
            http.request("GET", f"/kv-store/k/{number}", headers=headers)
            answer = http.getresponse()
            found = b'"value":%d,' % number in answer.read()
            flag = " with KVS-Stale" if answer.getheader("KVS-Stale") else ""
            wrong = "busy" if answer.status in BUSY else f"{answer.status}{flag}"
            yield "found" if found else wrong


def over_redis(node: str, port: int, keys: int, trust: ssl.SSLContext) -> Iterator[str]:
    """Read stored keys, for ever; yield the outcome of each read."""
    host = node.partition(":")[0]
    plain = socket.create_connection((host, port), ANSWER_S)
    with trust.wrap_socket(plain, server_hostname=host) as redis:
        replies = redis.makefile("rb")
        redis.sendall(f"AUTH {os.environ['KVS_TOKEN']}\r\n".encode())
        assert replies.readline() == b"+OK\r\n"
        while True:
            number = random.randrange(keys)
            redis.sendall(b"GET k/%d\r\n" % number)
            head = replies.readline()
            found = head[1:2].isdigit() and replies.readline() == b"%d\r\n" % number
            yield "found" if found else "busy" if head[:1] == b"-" else "missing"


def tally(outcomes: Iterator[str]) -> Counter[str]:
    """Count outcomes until the end."""
    counts: Counter[str] = Counter()
    while not Path("ended").exists():
        counts[next(outcomes)] += 1
        time.sleep(PAUSE_S)
    return counts


def read(keys: int, redis_port: int, nodes: list[str]) -> None:
    """Print what each client has seen, and whether all reads were right."""
    trust = ssl.create_default_context(cafile=os.environ["KVS_CA"])
    clients = {f"HTTP at {node}": over_http(node, keys, trust) for node in nodes}
    for node in nodes:
        clients[f"Redis at {node}"] = over_redis(node, redis_port, keys, trust)
    with ThreadPoolExecutor(len(clients)) as pool:
        running = pool.map(tally, clients.values())
        Path("began").touch()
        seen = dict(zip(clients, running, strict=True))
    for client, counts in seen.items():
        print(client, dict(counts))
    if all({*counts} - {"busy"} == {"found"} for counts in seen.values()):
        print("no key was missing")


if __name__ == "__main__":
    if sys.argv[1] == "fill":
        fill(int(sys.argv[2]))
    else:
        read(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:])
