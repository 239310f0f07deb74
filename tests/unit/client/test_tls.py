"""Which certificates the clients trust."""

from __future__ import annotations

import os
import ssl
from functools import partial
from pathlib import Path

import trustme
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client.connections import tls, twisted_tls


class TrustTests(SynchronousTestCase):
    """The file with the certificates."""

    def test_the_file_changes(self) -> None:
        """The file is read again only when it has changed."""
        path = Path(self.mktemp())
        for trust in (
            tls.tls_context,
            partial(twisted_tls.tls_options, host="kvs.example"),
        ):
            made = []
            for second in (1, 2):
                path.write_bytes(trustme.CA().cert_pem.bytes())
                os.utime(path, (second, second))
                made.append(trust(str(path)))
                self.assertIs(trust(str(path)), made[-1])
            self.assertIsNot(*made)

    def test_authorities_without_key_usage(self) -> None:
        """The clients trust such authorities with each version of Python."""
        path = Path(self.mktemp())
        path.write_bytes(trustme.CA().cert_pem.bytes())
        self.assertFalse(
            tls.tls_context(str(path)).verify_flags & ssl.VERIFY_X509_STRICT
        )
