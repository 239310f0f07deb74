"""PEM files give the same certificates, however people have saved them."""

from __future__ import annotations

import ssl
import textwrap
from pathlib import Path

import trustme
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs import pem
from twisted_kvs.cli.link_options import read_ca
from twisted_kvs.client.connections.tls import tls_context
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.links.link_file import parse_certificates
from twisted_kvs.text import decode

FIRST, SECOND, THIRD = (trustme.CA().cert_pem.bytes().decode() for _ in range(3))
BOTH = f"# B\xfcro\n{FIRST}\nsubject=next\n{SECOND}"
FORMS = {
    "clean": (FIRST + SECOND).encode(),
    "a comment in Windows-1252": BOTH.encode("cp1252"),
    "PowerShell": BOTH.replace("\n", "\r\n").encode("utf-16"),
    "no byte order mark": BOTH.encode("utf-16-be"),
    "indented": textwrap.indent(BOTH, "\t  ").encode(),
    "only the second is indented": (FIRST + textwrap.indent(SECOND, "  ")).encode(),
    "converted twice": BOTH.replace("\n", " \r\r\n").encode(),
    "joined without a line end": (FIRST.strip() + SECOND.strip()).encode(),
    "in quotes": f'CA="{FIRST.strip()}"\nnext: {SECOND}'.encode(),
    "a third is commented out": (textwrap.indent(THIRD, "# ") + BOTH).encode(),
    "joined with two marks": FIRST.encode("utf-8-sig") + SECOND.encode("utf-8-sig"),
}


class PemTests(SynchronousTestCase):
    """OpenSSL's files and the CA of a link have one reader."""

    def trusted(self, content: bytes) -> set[bytes]:
        path = Path(self.mktemp())
        path.write_bytes(content)
        return set(tls_context(str(path)).get_ca_certs(binary_form=True))

    def test_each_form_has_both_certificates(self) -> None:
        wanted = {ssl.PEM_cert_to_DER_cert(one) for one in (FIRST, SECOND)}
        for form, content in FORMS.items():
            self.assertEqual(self.trusted(content), wanted, form)
            of_link = parse_certificates(decode(content))
            self.assertEqual({one.dump() for one in of_link}, wanted, form)

    def test_a_second_certificate_that_is_cut_off_is_refused(self) -> None:
        content = textwrap.indent(FIRST + SECOND[:300], "  ").encode()
        self.assertRaises(OSError, self.trusted, content)
        (path := Path(self.mktemp())).write_bytes(content)
        self.assertRaises(BadConfiguration, read_ca, str(path))

    def test_a_certificate_appended_in_another_encoding_is_refused(self) -> None:
        with self.assertRaisesRegex(OSError, "only in part UTF-16"):
            self.trusted(FIRST.encode("utf-16") + SECOND.encode())
        with self.assertRaisesRegex(OSError, "only in part UTF-8"):
            self.trusted(FIRST.encode() + SECOND.encode("utf-16"))

    def test_an_endless_file_is_refused(self) -> None:
        with self.assertRaisesRegex(OSError, f"more than {pem.FILE_BYTES_MAX} bytes"):
            tls_context("/dev/zero")
