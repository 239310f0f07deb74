"""The ``kvs`` command as a process, with nodes that want TLS and tokens."""

from __future__ import annotations

import json
import secrets

import trustme

from tests.process.asking import HTTPS
from tests.process.balancing import is_ready
from tests.process.commands import CommandCase
from tests.process.harness import START_S, free_names, wait_until
from tests.support.certificates import EXPIRED, write_certificate


class CommandTests(CommandCase):
    """A shell, two replicas and a proxy."""

    def test_commands(self) -> None:
        """A shell can do everything, and what it does is one session."""
        names = free_names(4)
        hosts = [name.partition(":")[0] for name in names]
        files = write_certificate(self.directory, trustme.CA(), *hosts)
        auth_file = self.directory / "auth"
        auth_file.write_text(secrets.token_hex())
        secret_file = self.directory / "secret"
        secret_file.write_text(secrets.token_hex())
        files["KVS_SECRET_FILE"] = str(secret_file)
        urls = [HTTPS + name for name in names]
        for name, url in zip(names, urls, strict=True):
            view = {} if name == names[3] else {"K": "2", "VIEW": ",".join(names[:3])}
            node = self.node(name, at=url, KVS_AUTH_FILE=str(auth_file))
            node.settings |= {**files, **view}
            node.start()
        wait_until("all are ready", lambda: all(map(is_ready, urls)), START_S)
        self.environ = {
            "KVS_AUTH_FILE": str(auth_file),
            "KVS_CA": files["KVS_TLS_CA"],
            "KVS_NODE": urls[2],
            "KVS_PAYLOAD_FILE": str(self.directory / "session"),
        }
        self.kvs("get", "k", status=3)
        issued = self.kvs("token", "--name=me", "--rights=read,write,admin")
        self.environ["KVS_TOKEN"] = issued.decode().strip()

        self.kvs("get", "photo", status=1)
        self.kvs("put", "--raw", "--new", "photo", "-", text=b"\xff\n")
        self.kvs("put", "--new", "photo", "again", status=4)
        self.kvs("put", "x" * 201, "v", status=2)
        self.assertEqual(self.kvs("get", "photo", "--node", urls[0]), b"\xff\n")
        self.kvs("resolve", "photo", "text")
        self.assertIn(b'"text": written', self.kvs("why", "photo", "--node", urls[1]))
        self.assertEqual(self.kvs("ls"), b"photo\n")
        self.assertEqual(self.kvs("delete", "--recursive", "ph"), b"deleted 1 key\n")
        self.assertIn(b"as node 3; 4 nodes", self.kvs("add", names[3]))
        self.assertEqual(len(json.loads(self.kvs("status", "--json"))["view"]), 4)
        self.assertIn(b"3 nodes are alive", self.kvs("remove", names[3]))

    def test_certificate_errors(self) -> None:
        """Each names its cause and what to do; none says to start the node."""
        [name] = free_names(1)
        host, authority = name.partition(":")[0], trustme.CA()
        node = self.node(name, at=HTTPS + name)
        node.settings |= write_certificate(self.directory, authority, host)
        node.start()
        node.ready()
        self.environ = {"KVS_NODE": name}

        def assert_says(words: str, *options: str, status: int = 3) -> None:
            self.kvs("get", "k", *options, status=status)
            self.assertRegex(self.said, words)
            self.assertNotIn("start it", self.said)

        assert_says("requires TLS.* --ca", status=2)
        assert_says("not from a CA that this client trusts.* --ca", "--node", node.at)
        write_certificate(self.directory, authority, "other.example")
        assert_says("for other names.* by a name in its certificate", "--ca=ca.crt")
        write_certificate(self.directory, authority, host, not_after=EXPIRED)
        assert_says("has expired.* a new certificate", "--ca=ca.crt")
