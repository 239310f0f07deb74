"""PEM files give the same certificates, however people have saved them."""

from __future__ import annotations

import ssl
import textwrap
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs import pem
from twisted_kvs.cli.link_options import read_ca
from twisted_kvs.client.connections.tls import tls_context
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.peers.sockets.certificates import client_context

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
    "with the names": (f"{FIRST}subject=CN = BACK-END CA\n{SECOND}").encode(),
    "with trust settings": (FIRST + SECOND.replace(" CERT", " TRUSTED CERT")).encode(),
}
_P7B = pkcs7.serialize_certificates(
    [x509.load_pem_x509_certificate(SECOND.encode())], Encoding.PEM
)
_LINES = SECOND.encode().splitlines(keepends=True)
UNREADABLE = {
    "no last dash": (SECOND.strip()[:-1].encode(), "cut off"),
    "no first dash": (SECOND[1:].encode(), "cut off"),
    "only the start": (SECOND[:300].encode(), "cut off"),
    "only the end": (SECOND[300:].encode(), "cut off"),
    "a line is missing": (b"".join(_LINES[:3] + _LINES[4:]), "damaged"),
    "no boundaries": (b"".join(_LINES[1:-1]), "cut off"),
    "long dashes": (SECOND.replace("-----", "\N{EM DASH}-").encode(), "damaged"),
    "PKCS #7": (_P7B, "PKCS #7"),
    "PKCS #7 as a certificate": (_P7B.replace(b"PKCS7", b"CERTIFICATE"), "PKCS #7"),
    "DER": (ssl.PEM_cert_to_DER_cert(SECOND), "DER"),
    "a request": (SECOND.replace("ICATE", "ICATE REQUEST").encode(), "REQUEST"),
}
"""What an operator may add to a file of CAs, and a word of the refusal."""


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
            (path := Path(self.mktemp())).write_bytes(content)
            for of_link in content, read_ca(str(path)).encode():
                (bundle := pem.read_bundle(of_link)).check()
                found = client_context(bundle).get_ca_certs(binary_form=True)
                self.assertEqual({*found}, wanted, form)

    def test_a_part_that_cannot_be_read_is_named(self) -> None:
        """The other certificates are still found, wherever that part is."""
        first, third, path = FIRST.encode(), THIRD.encode(), Path(self.mktemp())
        for form, (part, words) in UNREADABLE.items():
            for parts in (part,), (first, part), (part, first), (first, part, third):
                path.write_bytes(content := b"\n".join(parts))
                error = self.assertRaises(BadConfiguration, read_ca, str(path))
                self.assertIn(words, str(error), form)
                self.assertEqual("after certificate 1" in str(error), parts[0] == first)
                others = tuple(one for one in parts if one != part)
                self.assertEqual(pem.read_bundle(content).certificates, others, form)

    def test_a_key_beside_a_certificate_is_no_fault(self) -> None:
        """One file may be a node's certificate, key and CA."""
        content = trustme.CA().private_key_pem.bytes() + FIRST.encode()
        self.assertEqual(pem.read_bundle(content), ((FIRST.encode(),), ""))

    def test_a_client_refuses_a_second_certificate_that_is_cut_off(self) -> None:
        content = textwrap.indent(FIRST + SECOND[:300], "  ").encode()
        self.assertRaises(OSError, self.trusted, content)

    def test_a_certificate_appended_in_another_encoding_is_refused(self) -> None:
        with self.assertRaisesRegex(OSError, "only in part UTF-16"):
            self.trusted(FIRST.encode("utf-16") + SECOND.encode())
        with self.assertRaisesRegex(OSError, "only in part UTF-8"):
            self.trusted(FIRST.encode() + SECOND.encode("utf-16"))

    def test_an_endless_file_is_refused(self) -> None:
        with self.assertRaisesRegex(OSError, f"more than {pem.FILE_BYTES_MAX} bytes"):
            tls_context("/dev/zero")
