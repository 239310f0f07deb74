"""The configuration for HAProxy; ``tests/process/test_haproxy.py`` runs it."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT
from twisted_kvs.cli.admin.haproxy import TLS_CHECKS, haproxy_config
from twisted_kvs.core.causality import Name

COMPOSE = PROJECT / "deploy" / "haproxy.cfg"


class ComposeTests(SynchronousTestCase):
    """The file for ``compose.yaml``."""

    def test_same_lines(self) -> None:
        """
        Compose has the HAProxy file of ``kvs init``, except for TLS and addresses.
        """
        ports = {Name(f"10.0.0.{host}:8080"): 6379 for host in range(21, 25)}
        wanted = haproxy_config(ports).decode().replace(TLS_CHECKS, "")
        self.assertIn("fd-hard-limit", wanted)
        wanted = wanted.replace("127.0.0.1:6378", ":6379")
        found = COMPOSE.read_text("utf-8").replace("${KVS_NET}", "10.0.0")
        self.assertEqual(
            found.replace('"', "").partition("\nglobal\n")[2].splitlines(),
            wanted.replace('"', "").partition("\nglobal\n")[2].splitlines(),
        )
