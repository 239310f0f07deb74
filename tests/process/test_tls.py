"""Clusters with TLS, on their way to it, and with certificates that are not valid."""

from __future__ import annotations

import re
import socket
import ssl
import subprocess
import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import repeat
from pathlib import Path

import trustme

from tests.support.certificates import EXPIRED, write_certificate
from twisted_kvs.client import Client, KVSError, backup

from .asking import HTTPS, ask, delete, get, put, scrape
from .balancing import Balancer
from .harness import (
    NodeProcess,
    ProcessCase,
    clean_environment,
    free_names,
    patiently,
    start_all,
    wait_serving,
    wait_until,
)

NO_TLS = "no TLS with"
REFUSED = "refused a connection from"
UNREACHABLE = re.compile(
    r'^kvs_exchanges_total{outcome="unreachable"} ([3-9]|\d\d)', re.M
)


def addresses(names: Sequence[str]) -> list[str]:
    """Return the IP addresses of nodes."""
    return [name.partition(":")[0] for name in names]


def present_certificate(name: str, authority: Path | None = None) -> bytes:
    """
    Connect as a client does, and return the certificate of a node.

    :param authority: checks it, if given, and whether it is for this address.
    """
    with connect_secured(name, authority) as client:
        return client.getpeercert(binary_form=True) or b""


def connect_secured(name: str, authority: Path | None = None) -> ssl.SSLSocket:
    """Connect a client; see ``present_certificate``."""
    host, port = name.split(":")
    context = ssl.create_default_context(cafile=authority)
    if authority is None:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = socket.create_connection((host, int(port)), 5)
    return context.wrap_socket(connection, server_hostname=host)


def says(node: NodeProcess, line: str) -> bool:
    """Whether the log of a node has this."""
    return line in node.log_text


class TlsTests(ProcessCase):
    """Nodes with certificates."""

    def setUp(self) -> None:
        """Create a CA."""
        super().setUp()
        self.authority = trustme.CA()

    def secured(self, name: str, view: Sequence[str], **settings: str) -> NodeProcess:
        """Prepare a node with the certificate of a CA that all share."""
        files = write_certificate(
            self.directory, self.authority, *addresses([name]), name=name
        )
        node = self.node(name, at=HTTPS + name, K="2", VIEW=",".join(view))
        node.settings |= {**files, **settings}
        return node

    def test_a_cluster_with_tls(self) -> None:
        """All nodes answer over TLS; plain text is refused, and named once."""
        names = free_names(3)
        start_all([self.secured(name, names) for name in names])
        first, second, proxy = [HTTPS + name for name in names]
        for name in (first, second):
            wait_serving(name)
        for number in range(20):
            written = patiently(put, proxy, "key", f"{number}" * 50_000)
            read = patiently(get, second, "key", written.payload)
            self.assertEqual(read.fields["value"], f"{number}" * 50_000)
        self.assertEqual(patiently(delete, proxy, "key", read.payload).status, 200)
        self.assertTrue(present_certificate(names[0], self.directory / "ca.crt"))

        for _ in range(3):
            refused = ask(names[0], "GET", "/kv-store/key")
            self.assertEqual(refused.status, 400)
            self.assertIn("use https", refused.fields["msg"])
        wait_until("the log line", lambda: REFUSED in self.named(names[0]).log_text)
        log = self.named(names[0]).log_text
        self.assertEqual(log.count(REFUSED), 1, log)
        self.assertNotIn(NO_TLS, log)

        # A client that does not listen when the node says goodbye.
        with connect_secured(names[0]):
            self.named(names[0]).stop()

    def test_loads(self) -> None:
        """Session tickets of TLS are no answer; an error that comes early is one."""
        [name] = free_names(1)
        start_all([self.secured(name, [name])])
        wait_serving(HTTPS + name)
        with Client(HTTPS + name, ca=str(self.directory / "ca.crt")) as kvs:
            # So many that the tickets arrive in between.
            pieces = (b'{"key": "%d", "value": 1}\n' % n for n in range(2000))
            self.assertEqual(backup.load(kvs, pieces).written, 2000)
            endless = repeat(b'{"key": "b"}\n' * 1000)
            with self.assertRaises(KVSError) as caught:
                backup.load(kvs, endless)
            self.assertEqual(caught.exception.at, 1)

    def test_a_running_cluster_changes_over(self) -> None:
        """Two rolling restarts turn TLS on, and no request fails."""
        names = free_names(3)
        self.cluster(names, 2)
        self.restart_all(names, names, KVS_TLS="allow")
        # Now clients use TLS, too.
        self.restart_all(names, [HTTPS + name for name in names], KVS_TLS="require")
        for name in names:
            self.assertEqual(ask(name, "GET", "/health/ready").status, 400)

    def restart_all(self, names: Sequence[str], at: list[str], **settings: str) -> None:
        """Restart one node after the other with new settings, while clients go on."""
        balancer = Balancer(at)
        with balancer.running():
            for name in names:
                wait_until("all are ready", lambda: balancer.ready() == at)
                self.named(name).stop()
                self.nodes = [node for node in self.nodes if node.name != name]
                start_all([self.secured(name, names, **settings)])
            wait_until("all are ready", lambda: balancer.ready() == at)

    def test_bad_certificates(self) -> None:
        """Nodes with a wrong CA or an expired certificate are named once, with why."""
        good, foreign, expired = names = free_names(3)
        nodes = [self.secured(name, names) for name in names]
        self.named(foreign).settings |= write_certificate(
            self.directory, trustme.CA(), name=foreign, ca="foreign.crt"
        )
        write_certificate(
            self.directory, self.authority, name=expired, not_after=EXPIRED
        )
        start_all(nodes)
        log = self.named(good)
        for name, reason in (
            (foreign, "unable to get local issuer certificate"),
            (expired, "certificate has expired"),
        ):
            line = f"{NO_TLS} {name}: its certificate is not valid: {reason}"
            wait_until(line, partial(says, log, line))
        wait_until(
            "it has tried again and again",
            lambda: UNREACHABLE.search(scrape(HTTPS + good)),
        )
        self.assertEqual(log.log_text.count(NO_TLS), 2, log.log_text)

    def test_tls_meets_plain_text(self) -> None:
        """A node with TLS and one without say what is wrong, once."""
        plain, secured = names = free_names(2)
        start_all([self.node(plain, K="2", VIEW=",".join(names))])
        start_all([self.secured(secured, names)])
        for name, line in (
            (plain, f"{REFUSED} 127.0.0.1: TLS, but this node has no certificate"),
            (plain, "or require TLS?"),
            (secured, f"{REFUSED} 127.0.0.1: plain HTTP, but this port requires TLS"),
            (secured, f"{NO_TLS} {plain}: it does not speak TLS"),
        ):
            log = self.named(name)
            wait_until(line, partial(says, log, line))
        for _ in range(3):
            with self.assertRaises(ssl.SSLError):
                ask(HTTPS + plain, "GET", "/health/live")
        for name in names:
            text = self.named(name).log_text
            self.assertEqual(text.count(REFUSED), 1, text)

    def test_certificates_are_read_again(self) -> None:
        """New files count for new connections; while they are broken, the old ones."""
        [name] = free_names(1)
        node = self.secured(name, [name])
        start_all([node])
        old = present_certificate(name)
        certificate = Path(node.settings["KVS_TLS_CERT"])
        certificate.write_text("broken")
        for _ in range(3):
            self.assertEqual(present_certificate(name), old)
        self.assertEqual(node.log_text.count("going on with the old ones"), 1)
        write_certificate(self.directory, self.authority, *addresses([name]), name=name)
        new = present_certificate(name, self.directory / "ca.crt")
        self.assertNotEqual(new, old)
        wait_until("it says so", partial(says, node, "the new TLS files are in use"))

    def test_a_certificate_that_is_valid_later(self) -> None:
        """
        A node switches to a certificate as soon as it becomes valid, although the files
        do not change again.
        """
        [name] = free_names(1)
        node = self.secured(name, [name])
        start_all([node])
        old = present_certificate(name)
        write_certificate(
            self.directory,
            self.authority,
            *addresses([name]),
            name=name,
            not_before=datetime.now(UTC) + timedelta(seconds=3),
        )
        self.assertEqual(present_certificate(name), old)
        wait_until("the new one is in use", lambda: present_certificate(name) != old)
        self.assertEqual(node.log_text.count("going on with the old ones"), 1)

    def test_health_check(self) -> None:
        """The image's health check finds a node that requires TLS."""
        [name] = free_names(1)
        node = self.secured(name, [name])
        start_all([node])
        check = [sys.executable, "-m", "twisted_kvs.service.healthcheck"]
        environ = clean_environment(node.settings)
        subprocess.run(check, env=environ, check=True, timeout=10)
        node.kill()
        checked = subprocess.run(check, env=environ, check=False, timeout=10)
        self.assertEqual(checked.returncode, 1)
