"""Backups of a cluster that clients use, and what comes back from them."""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import sys
import time
from functools import partial
from subprocess import PIPE, Popen
from threading import Event, Thread

from twisted_kvs.client import Client, Value, backup
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token

from .asking import ask
from .balancing import is_ready
from .commands import CommandCase
from .harness import MIB, START_S, free_names, wait_serving, wait_until
from .released import ReleasedCase

KEYS = 5000
WRITE = re.compile(rb'"etag":.*?"node_id":[0-9]+,|,"siblings":[0-9]+')
"""What a line of a backup says about the write, which a slow node may repeat."""
VALUES = (
    '""',
    "null",
    '{\r\n  "a": "\u2028\u0085"\n}',
    "9" * 5000,
    "[" * 100 + "]" * 100,
    '"' + r"\u0001" * MIB + '"',
    '"' + "x" * 2 * MIB + '"',
)
"""As JSON text.  Python does not convert the number."""
HIDDEN = b'"hidden":[{"value":"red"},{"deleted":true}]'
NAME_FIELDS = {"db", "key", "key_base64"}
SIBLINGS = b'{"key":"k","value":"blue",%b}\n' % HIDDEN


class BackupTests(CommandCase):
    """``kvs export`` and ``kvs import``."""

    def content(self, name: str) -> dict[str, Value]:
        """Return all keys that a node shows."""
        with Client(name) as kvs, kvs.mirror() as copy:
            return copy.copy()

    def save(self, path: str, *arguments: str) -> int:
        """Write a backup; return its size."""
        return (self.directory / path).write_bytes(self.kvs("export", *arguments))

    def save_while_clients_write(self, name: str, path: str) -> int:
        """Write a backup of a busy cluster; return its size."""
        ended = Event()

        def write() -> None:
            with Client(name) as kvs:
                number = 0
                while not ended.is_set():
                    number += 1
                    kvs.put(f"busy/{number % 100}", number)

        writer = Thread(target=write)
        writer.start()
        try:
            return self.save(path)
        finally:
            ended.set()
            writer.join()

    def test_backup_and_increments(self) -> None:
        """
        A backup and its increments restore every key that has not expired meanwhile.
        """
        old, new = free_names(3), free_names(2)
        self.cluster(old, 3)
        self.environ = {"KVS_NODE": old[0]}
        with Client(old[2]) as kvs:
            for start in range(0, KEYS, 500):
                with kvs.batch() as batch:
                    for number in range(start, start + 500):
                        batch.put(f"k/{number}", {"n": number})
            kvs.put("bytes", b"\0\xff")
            kvs.put("short", "over", ttl_s=2)
            over_at = time.time() + 2
            kvs.put("long", "still there", ttl_s=3600)
            size = self.save_while_clients_write(old[1], "monday")
            for number in range(0, KEYS, 50):
                kvs.delete(f"k/{number}")
        self.environ["KVS_NODE"] = old[1]
        self.assertLess(self.save("tuesday", "--since", "monday"), size / 10)
        self.save("wednesday", "--since", "tuesday")
        saved = self.content(old[0])
        for node in self.nodes:
            node.kill()
        failed = self.kvs("export", "--since", "tuesday", status=3)
        (self.directory / "failed").write_bytes(failed)
        self.cluster(new, 2)
        self.environ["KVS_NODE"] = new[1]
        self.kvs("import", "monday", "tuesday", "failed", status=2)
        # Without Tuesday's changes, Wednesday's mean nothing.
        self.kvs("import", "monday", "wednesday", status=2)
        self.assertEqual(self.content(new[0]), {})
        wait_until("the short one has expired", lambda: time.time() > over_at)
        self.kvs("import", "monday", "tuesday", "wednesday")
        saved.pop("short", None)
        self.assertEqual(self.content(new[0]), saved)

    def test_output(self) -> None:
        """Neither a failed export nor one of a node that lacks keys replaces a file."""
        first, _ = names = free_names(2)
        self.cluster(names, 2)
        self.environ = {"KVS_NODE": first}
        self.kvs("put", "a", "1")
        self.assertEqual(self.kvs("export", "--output", "monday"), b"")
        self.kvs("put", "b", "2")
        self.kvs("export", "--since", "monday", "-o", "./monday", status=2)
        self.kvs("export", "--since", "monday", "-o", "tuesday")
        saved = (self.directory / "monday").read_bytes()
        for node in self.nodes:
            node.kill()
        self.kvs("export", "--output", "monday", status=3)
        shutil.rmtree(self.nodes[0].data)
        self.nodes[0].start()
        wait_until("it answers alone", partial(is_ready, first), START_S)
        self.kvs("export", "--output", "monday", status=3)
        self.assertIn("reaches no replica that serves", self.said)
        self.assertEqual((self.directory / "monday").read_bytes(), saved)
        self.kvs("import", "--overwrite", "monday", "tuesday")
        # The status is 5, because this node has not caught up.
        values = [self.kvs("get", key, status=5) for key in "ab"]
        self.assertEqual(values, [b"1\n", b"2\n"])

    def test_continuous_copy(self) -> None:
        """Another cluster gets every change, and the numbers as they were written."""
        old, new = free_names(2)
        self.cluster([old], 1)
        self.cluster([new], 1)
        shell = "exec {0} watch --json --node {1} | {0} import --node {2} -"
        command = shell.format(f"{sys.executable} -m twisted_kvs", old, new)
        self.environ = {"KVS_NODE": new}
        running = Popen(command, shell=True, start_new_session=True, stdout=PIPE)

        def end() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(running.pid, signal.SIGKILL)

        self.addCleanup(end)
        with Client(new) as copy:
            for number, value in enumerate((b"1e400", b"12345678901234567890.5")):
                headers = {"Content-Type": "application/json"}
                path = f"/kv-store/{number}"
                ask(old, "PUT", path, body=b'{"val":%b}' % value, headers=headers)
                wait_until("it is copied", partial(copy.read, str(number)), 20)
                self.assertEqual(self.kvs("get", str(number)), value + b"\n")
        os.killpg(running.pid, signal.SIGINT)
        self.assertIn(b"2 keys written", running.communicate(timeout=20)[0])

    def test_siblings(self) -> None:
        """The commands restore and save them, unless only winners are wanted."""
        names = free_names(2)
        self.cluster(names, 1)
        self.environ = {"KVS_NODE": names[1]}
        self.kvs("import", "-", text=SIBLINGS)
        self.assertIn(HIDDEN, self.kvs("export"))
        self.assertNotIn(b"hidden", self.kvs("export", "--winners"))

    def test_databases_and_any_names(self) -> None:
        """A backup keeps equal names apart, with a prefix or only winners, too."""
        [name] = free_names(1)
        self.cluster([name], 1)
        self.environ = {"KVS_NODE": name}
        names: list[dict[str, object]] = [
            {"key": "k"},
            {"db": 1, "key": "k"},
            {"db": 2, "key": "k"},
            {"key_base64": "a/8="},
            {"key": "k" * 4096},
            {"key": ""},
        ]
        with Client(name) as kvs:
            lines = [json.dumps({"db": 0, **one, "value": 1}) for one in names]
            backup.load(kvs, ["\n".join(lines).encode()])
        for arguments, wanted in (((), names), (("k", "--winners"), names[:-1])):
            saved = self.kvs("export", *arguments)
            (self.directory / "saved").write_bytes(saved)
            found = [
                {field: line[field] for field in line.keys() & NAME_FIELDS}
                for line in map(json.loads, saved.splitlines())
            ]
            self.assertCountEqual(filter(None, found), wanted)
            printed = self.kvs("import", "--overwrite", "saved")
            self.assertIn(b"%d keys" % len(wanted), printed)

    def test_token_with_a_prefix(self) -> None:
        """
        Such a token saves and restores its own keys in each database, and no others.
        """
        [name] = free_names(1)
        secret = secrets.token_hex(32)
        (self.directory / "auth").write_text(secret)
        self.node(name, KVS_AUTH_FILE=str(self.directory / "auth")).start()

        def token(prefix: str) -> str:
            rights = frozenset({"read", "write"})
            return encode_token(
                AccessToken("ann", rights, prefix, 4e9), secret.encode()
            )

        wait_until("it is ready", lambda: is_ready(name), START_S)
        for db in (0, 7):
            with Client(name, token=token(""), db=db) as kvs:
                for key in ("ä/1", "ä/\0", "b/\0"):
                    kvs.put(key, db)
        self.environ = {"KVS_NODE": name, "KVS_TOKEN": token("ä/")}
        self.kvs("export", status=3)
        self.save("saved", "ä/")
        self.assertIn(b"4 keys", self.kvs("import", "--overwrite", "saved"))
        self.kvs(
            "import",
            "--overwrite",
            "-",
            text=b'{"db":7,"key":"b/","value":1}',
            status=3,
        )

    def test_lower_limits(self) -> None:
        """Whatever a cluster has stored, another one takes, also through a proxy."""
        [old], new = free_names(1), free_names(2)
        self.cluster([old], 1, value_bytes_max=2 * MIB)
        self.cluster(new, 1, value_bytes_max=1)
        for number, value in enumerate(VALUES):
            body = b'{"val":%b}' % value.encode()
            headers = {"Content-Type": "application/json"}
            path = f"/kv-store/{number}"
            answer = ask(old, "PUT", path, body=body, headers=headers)
            self.assertEqual(answer.status, 201, answer.fields)
        with Client(old) as kvs:
            for key in (".", "..", "a/../b", "\u2028", "\U0001f600" * 200, " "):
                kvs.put(key, key)
            kvs.put("no bytes", b"")
        ask(old, "PUT", "/v1/raw/bytes", body=b"\xff" * 2 * MIB)
        saved: list[list[bytes]] = []
        for node in (old, new[1]):
            self.environ = {"KVS_NODE": node}
            if saved:
                self.kvs("import", "backup")
            self.save("backup", "--winners")  # A repeated write would be a sibling.
            lines = (self.directory / "backup").read_bytes().splitlines()
            saved.append([WRITE.sub(b"", one) for one in lines if b'"key"' in one])
        self.assertEqual(len(saved[0]), len(VALUES) + 8)
        self.assertTrue(saved[0] == saved[1], "a value differs")


class UpdateTests(ReleasedCase):
    """Backups while a member runs the last release."""

    def test_siblings_are_kept(self) -> None:
        """The nodes of both releases export the concurrent versions."""
        names = free_names(2)
        new, old = (self.node(name, K="2", VIEW=",".join(names)) for name in names)
        said: list[str] = []
        self.start_current(new)
        with Client(new.name) as updated, Client(old.name) as older:
            backup.load(updated, [SIBLINGS], warn=said.append)
            self.start_released(old)

            def shown() -> list[object]:
                fields = ask(old.name, "GET", "/v1/versions/k").fields
                return [version.get("value") for version in fields["versions"]]

            wait_until("it has the key", lambda: shown() == ["blue", "red", None])
            wait_serving(new.name)
            wait_serving(old.name)
            for client in older, updated:
                saved = b"".join(backup.export(client, warn=said.append))
                self.assertIn(HIDDEN, saved)
            self.assertEqual(backup.load(updated, [saved], warn=said.append).written, 1)
            self.assertEqual(said, [])

    def test_proxy_of_old_replicas(self) -> None:
        """An updated proxy gets a backup from a replica of the last release."""
        names = free_names(2)
        old, new = (self.node(name, K="1", VIEW=",".join(names)) for name in names)
        self.start_released(old)
        self.start_current(new)
        wait_serving(old.name)
        wait_until("the proxy is ready", partial(is_ready, new.name), START_S)
        with Client(new.name) as kvs:
            backup.load(kvs, [SIBLINGS])
            self.assertIn(HIDDEN, b"".join(backup.export(kvs)))
