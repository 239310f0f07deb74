"""
Keeps what the nodes of a release have stored, for the tests of all later releases.

``python -m tests.releases.make_store PROGRAM RELEASE`` writes two files to
``tests/releases/RELEASE/``: the data directories of four nodes, and what these nodes
answered.  ``PROGRAM`` is the directory from which Python imports the release: a
checkout, an unpacked wheel, or the ``site-packages`` of a venv.

Requests that the release refuses are printed and left out.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote

from tests.process.asking import ask, ask_redis, status, update_view
from tests.process.harness import NodeProcess, start_all, wait_serving, wait_until

ANSWERS = "answers.json"
NAMES = [f"127.0.0.1:{port}" for port in range(21_001, 21_005)]
REPLICAS, PROXY = NAMES[:3], NAMES[3]
REMOVED = "127.0.0.1:21000"
"""The first member, which never runs: so all others keep their numbers, from 1."""
MERGED = "merged/", (NAMES[:1], NAMES[1:3])
"""Keys that are changed in a partition which ends, and its sides."""
SPLIT = "split/", (NAMES[:1], NAMES[3:], NAMES[1:3])
"""The same for a partition that does not end."""
REST_S = 25.0
"""By then nodes agree, and have removed deleted keys and retired unused actors."""
FAR = "99999999999"
"""In the year 5138."""
TEXT_MAX = 200
"""A longer value is represented by its hash in the answers."""

VALUES: tuple[object, ...] = (
    *(None, True, False, 0, -1, 1.0, 0.1, 1e300, 2**64, "", [], {}),
    *('"\\/\b\0', "\u00fc \u4e16\u754c \U0001f600", [1, [None, {"": "a"}], "b"]),
    *("0123456789" * 40_000, ["large"] * 10_000),
)
ODD_KEYS = (
    *("/", "a//b", "a/../b", ".", " ", "100% & more?#", '"\\', "{a}b", "k" * 200),
    *("\u00e9", "e\u0301", "\u4e16/\U0001f600" * 60),
    # Later releases have reserved these.
    *("get_partition_id", "get_all_partition_ids", "get_partition_members"),
)
BATCH = (
    {"key": "batch/json", "value": {"n": 1}},
    {"key": "batch/bytes", "base64": "AP8=", "content_type": "image/png"},
    {"key": "batch/expires", "value": "late", "expires": FAR},
    {"key": "plain/0", "deleted": True},
)
REDIS_WRITES: tuple[tuple[str | bytes, ...], ...] = (
    *(("SET", "redis/text", "\u00fc text"), ("SET", "redis/empty", "")),
    *(("SET", "redis/number", "10"), ("SET", "redis/quoted", '"abc"')),
    *(("SET", "redis/json", '{"a": 1}'), ("SET", "redis/bytes", b"\x80\x04\0\xff")),
    *(("SET", "redis/late", "v", "EXAT", FAR), ("SET", "redis/renewed", "v")),
    *(("EXPIREAT", "redis/renewed", FAR), ("MSET", "redis/a", "1", "redis/b", "2")),
    ("DEL", "redis/a"),
)
REDIS_READS = ("GET", "TYPE", "PEXPIRETIME")
REDIS_KEYS = sorted(
    {word for write in REDIS_WRITES for word in map(str, write) if "redis/" in word}
)
REDIS_OFFSET = 10
"""From the port of a node to its port for Redis clients."""
STATUS = ("version_vector", "clock", "floor", "versions", "view", "numbers")


def summarize(read: Mapping[str, Any], listed: Mapping[str, Any]) -> dict[str, Any]:
    """
    Return what all later releases must answer about a key.

    :param read: the answer to a GET.
    :param listed: the answer to a request for all versions, if there is one.
    """
    kept = {name: read[name] for name in ("timestamp", "node_id") if name in read}
    if "value" in read:
        kept["value"] = _text(read["value"])
    if "versions" in listed:
        kept["versions"] = [
            f"{version['dot']} {version['timestamp']} {_text(version.get('value'))}"
            for version in listed["versions"]
        ]
    return kept


def _text(value: object) -> str:
    # Not the value itself, because 1, 1.0 and True are equal.
    text = json.dumps(value)
    return text if len(text) < TEXT_MAX else hashlib.sha256(text.encode()).hexdigest()


def list_plans(sides: int) -> list[str]:
    """
    Return all combinations of a write, a delete and nothing on each side.

    With ``-wd``, the first side does nothing, the second writes, the third deletes.
    """
    return ["".join(plan) for plan in product("wd-", repeat=sides)]


class Recording:
    """Four nodes, and what they answered."""

    def __init__(self, directory: Path, program: str) -> None:
        """Prepare the nodes."""
        given = {"K": "3", "VIEW": ",".join([REMOVED, *NAMES]), "PYTHONPATH": program}
        self.nodes = [
            NodeProcess(directory, given | {"IPPORT": x, "KVS_REDIS_LISTEN": listen})
            for x in NAMES
            for listen in [f"tcp:{_redis_port(x)}:interface=127.0.0.1"]
        ]
        self.keys: dict[str, None] = {}
        self.payload = ""
        """Of the last answer to a write."""
        self.early_payload = ""
        """From before the first partition."""
        self.stores: dict[str, object] = {}
        """By node: its status, payloads of clients, and its answer about each key."""

    def record(self) -> None:
        """Store everything that the release can store; leave no node running."""
        self.run(*NAMES)
        update_view(PROXY, "remove", REMOVED)
        for name in REPLICAS:
            wait_serving(name)
        self.fill()
        self.early_payload = self.payload
        self.split(*MERGED)
        self.merge()
        seals = count_seals()
        self.delete(PROXY, "plain/2")
        wait_until("the delete is sealed", lambda: count_seals() > seals)
        self.wait_equal(REPLICAS)
        # This kills the nodes before they drop the seal, two seconds later.
        self.split(*SPLIT)
        self.kill()

    def merge(self) -> None:
        """Run all nodes until they agree, and have removed deleted keys."""
        self.run(*NAMES)
        time.sleep(REST_S)

    def run(self, *names: str) -> None:
        """Kill all nodes, and start these."""
        self.kill()
        start_all(node for node in self.nodes if node.name in names)

    def kill(self) -> None:
        """End all nodes, as ``kill -9`` does."""
        for node in self.nodes:
            node.discard()

    def put(self, name: str, key: str, value: object, **headers: str) -> None:
        """Write a key, without a payload."""
        self.keys[key] = None
        self._change(name, "PUT", _path(key), {"val": value}, headers)

    def delete(self, name: str, key: str) -> None:
        """Delete a key, with the payload of the last answer."""
        self._change(name, "DELETE", _path(key), {"causal_payload": self.payload})

    def _change(
        self,
        name: str,
        method: str,
        path: str,
        fields: Mapping[str, object],
        headers: Mapping[str, str] = {},
    ) -> None:
        body = json.dumps(fields, ensure_ascii=False).encode()
        headers = {"Content-Type": "application/json", **headers}
        answer = ask(name, method, path, body=body, headers=headers)
        if answer.status < 300:
            self.payload = answer.payload
        else:
            print(f"{method} {path} at {name}: {answer.status} {answer.fields['msg']}")

    def fill(self) -> None:
        """Write keys of all kinds, through all nodes."""
        plain = [f"plain/{number}" for number in range(8)]
        # Overwritten twice, through other nodes.
        for number, key in enumerate([*plain, *plain[1:], *plain[2:], *ODD_KEYS]):
            self.put(NAMES[number % 4], key, number)
        for number, value in enumerate(VALUES):
            self.put(NAMES[number % 4], f"value/{number}", value)
        self.delete(PROXY, "plain/1")
        for prefix, sides in (MERGED, SPLIT):
            for plan in list_plans(len(sides)):
                self.put(NAMES[1], prefix + plan, "by all")
        self.put(PROXY, "repeated", 1, **{"Idempotency-Key": "a"})
        self.put(PROXY, "repeated", 1, **{"Idempotency-Key": "a"})
        self.put(PROXY, "expires/soon", 1, **{"KVS-TTL": "1"})
        self.put(PROXY, "expires/late", 1, **{"KVS-TTL": "1000000000"})
        self.keys |= {str(write["key"]): None for write in BATCH}
        self._change(NAMES[1], "POST", "/v1/batch", {"writes": BATCH})
        self.keys |= dict.fromkeys(REDIS_KEYS)
        for number, write in enumerate(REDIS_WRITES):
            print(*write, ask_redis(_redis_port(NAMES[number % 4]), *write))

    def split(self, prefix: str, sides: Sequence[Sequence[str]]) -> None:
        """Let each side run alone and change keys; keep what its nodes answer."""
        for turn, side in enumerate(sides):
            self.run(*side)
            for plan in list_plans(len(sides)):
                if plan[turn] == "w":
                    self.put(side[-1], prefix + plan, f"by side {turn}")
                elif plan[turn] == "d":
                    self.delete(side[-1], prefix + plan)
            self.wait_equal(side)
            for name in side:
                state = status(name)
                kept = {field: state[field] for field in STATUS}
                self.stores[name] = {
                    "status": kept,
                    "payloads": [self.early_payload, self.payload],
                    "keys": self.ask_all(name),
                    "redis": {
                        f"{read} {key}": repr(ask_redis(_redis_port(name), read, key))
                        for read, key in product(REDIS_READS, REDIS_KEYS)
                    },
                }

    def wait_equal(self, names: Sequence[str]) -> None:
        """Wait until these nodes have the same writes."""

        def look() -> bool:
            first, *others = [status(name)["version_vector"] for name in names]
            return all(vector == first for vector in others)

        wait_until("all have the same writes", look)

    def ask_all(self, name: str) -> dict[str, object]:
        """Ask a node about all keys."""
        return {
            key: summarize(
                ask(name, "GET", _path(key)).fields,
                ask(name, "GET", _path(key, "/v1/versions/")).fields,
            )
            for key in self.keys
        }


def _path(key: str, root: str = "/kv-store/") -> str:
    return root + quote(key, safe="")


def _redis_port(name: str) -> int:
    return int(name.rpartition(":")[2]) + REDIS_OFFSET


def count_seals() -> int:
    """Return how many deletes the first node has sealed since its start."""
    return int(status(NAMES[0])["compaction"]["seals"])


def main() -> None:
    """Write the files of a release."""
    program, release = sys.argv[1:]
    target = Path(__file__).parent / release
    target.mkdir(exist_ok=True)
    with TemporaryDirectory() as place:
        recording = Recording(Path(place), str(Path(program).absolute()))
        try:
            recording.record()
            answers = {"ended": int(time.time()), "stores": recording.stores}
            shutil.make_archive(str(target / "stores"), "xztar", f"{place}/kvs-data")
            recording.merge()
            answers["merged"] = recording.ask_all(NAMES[0])
        finally:
            recording.kill()
    text = json.dumps(answers, indent=1, sort_keys=True)
    (target / ANSWERS).write_text(text + "\n", "utf-8")


if __name__ == "__main__":
    main()
