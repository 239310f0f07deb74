"""The documentation's commands for a cluster that ``kvs demo`` started."""

from __future__ import annotations

import contextlib
import re
import ssl
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.support.pages import Commands, pages_with, paste
from tests.support.sources import PROJECT

from .demo import DemoProcess, free_port
from .harness import ProcessCase, clean_environment

START_NODE = r"^(.*\bIPPORT=(\S+) .*\bkvs serve\b.*)$"
IN_BACKGROUND = (
    r"\1 &> log & curl -s --retry 20 --retry-delay 1 --retry-connrefused \2/health/live"
)
"""Readers start a node in a terminal of its own."""
TLS = "tls.md"
PORTS = (8080, 9000)
"""The pages use ten ports from each of these."""


class DemoTests(ProcessCase):
    """The commands do what the pages say."""

    def run_page(self, page: Sequence[Commands]) -> Path:
        """Run a page with a demo to itself, on other ports; return where."""
        first = free_port(20)
        changes = {r"\.venv/bin/": f"{Path(sys.executable).parent}/"}
        for place, port in enumerate(PORTS):
            for last in range(10):
                changes[rf"\b{port + last}\b"] = str(first + 10 * place + last)
        changes[START_NODE] = IN_BACKGROUND
        directory = self.directory / str(first)
        directory.mkdir()
        demo = DemoProcess(directory, first + 1)
        try:
            demo.ready()
            environ = clean_environment({"KVS_NODE": ",".join(demo.names)})
            paste(page, changes, directory=directory / "shell", environ=environ)
        finally:
            demo.discard()
        return directory / "shell"

    def test_pages(self) -> None:
        """The commands of each demo page work.  The page on TLS has its own test."""
        pages = [page for page in pages_with("demo") if TLS not in page[0].place]
        self.assertNotEqual(pages, [])
        for page in pages:
            self.run_page(page)

    def test_tls(self) -> None:
        """
        The certificates that the page on TLS makes also pass a strict verification.
        """
        [page] = [page for page in pages_with("demo") if TLS in page[0].place]
        made = self.run_page(page)
        self.assert_valid(made, "localhost", "127.0.0.1")

        text = (PROJECT / "docs/operations/kubernetes.md").read_text("utf-8")
        [names] = re.findall(r"^names=.*kvs-client.*$", text, re.MULTILINE)
        making = page[0].text.replace("names=DNS:localhost,IP:127.0.0.1", names)
        pods = made.with_name("pods")
        pods.mkdir()
        subprocess.run(["sh", "-ec", making], cwd=pods, check=True, capture_output=True)
        self.assert_valid(pods, "kvs-client", "kvs-7.kvs.default.svc")

    def assert_valid(self, made: Path, *names: str) -> None:
        """Let a client check a certificate for these names, as Python does it."""
        server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        server.load_cert_chain(made / "node.crt", made / "node.key")
        client = ssl.create_default_context(cafile=made / "ca.crt")
        client.verify_flags |= ssl.VERIFY_X509_STRICT
        for name in names:
            up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
            asking = client.wrap_bio(down, up, server_hostname=name)
            answering = server.wrap_bio(up, down, server_side=True)
            for end in (asking, answering):
                with contextlib.suppress(ssl.SSLWantReadError):
                    end.do_handshake()
            # Raises an error if the certificate is not valid.
            asking.do_handshake()
