"""Which files make TLS contexts, and what is said of the others."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path
from typing import Any

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from twisted.trial.unittest import SynchronousTestCase

from tests.support.certificates import EXPIRED, write_certificate
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.peers.sockets.certificates import Certificates, TlsFiles, shake_hands

SOON, LATER, LAST = (datetime(year, 1, 1, tzinfo=UTC) for year in (2070, 2080, 2090))


def copy_of(ca: trustme.CA, until: datetime) -> bytes:
    """Return a CA's certificate with the same key and another end, in PEM."""
    old = x509.load_pem_x509_certificate(ca.cert_pem.bytes())
    signer = (ca.parent_cert or ca).private_key_pem.bytes()
    key: Any = serialization.load_pem_private_key(signer, None)
    new = x509.CertificateBuilder(
        issuer_name=old.issuer,
        subject_name=old.subject,
        public_key=old.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=datetime(2000, 1, 1, tzinfo=UTC),
        not_valid_after=until,
        extensions=list(old.extensions),
    )
    return new.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


class ChainTests(SynchronousTestCase):
    """When the chain of a root, an intermediate and a node's certificate expires."""

    def setUp(self) -> None:
        self.root = trustme.CA()
        self.middle = self.root.create_child_ca()
        self.leaf = self.middle.issue_cert("a", not_after=LAST)

    def assert_expires(
        self, end: datetime | None, *trusted: bytes, middle: datetime = LAST
    ) -> None:
        """That is the end with these CAs, in any order; None: it has expired."""
        chain, key, ca = (Path(self.mktemp()) for _ in range(3))
        own = self.leaf.cert_chain_pems[0].bytes()
        chain.write_bytes(own + copy_of(self.middle, middle))
        key.write_bytes(self.leaf.private_key_pem.bytes())
        files = TlsFiles(
            certificate=str(chain), key=str(key), authorities=str(ca), required=True
        )
        for order in permutations(trusted):
            ca.write_bytes(b"".join(order))
            found = Certificates(files).expires()
            self.assertEqual(found, end.timestamp() if end else 0)

    def test_the_first_counts(self) -> None:
        """The root and the intermediate count, if they end before the node's own."""
        self.assert_expires(SOON, copy_of(self.root, SOON), middle=LATER)
        self.assert_expires(SOON, copy_of(self.root, LATER), middle=SOON)
        self.assert_expires(None, copy_of(self.root, EXPIRED))
        self.assert_expires(None, copy_of(self.root, LATER), middle=EXPIRED)

    def test_a_former_ca(self) -> None:
        """A CA that is trusted but has not signed the chain does not count."""
        for end in EXPIRED, SOON:
            former = copy_of(trustme.CA(), end)
            self.assert_expires(LATER, former, copy_of(self.root, LATER))

    def test_the_next_ca(self) -> None:
        """A new CA does not help before it has signed the node's certificate."""
        self.assert_expires(SOON, copy_of(self.root, SOON), copy_of(trustme.CA(), LAST))

    def test_a_renewed_ca(self) -> None:
        """Of the trusted copies of a CA, the one that ends last counts."""
        for ca in self.root, self.middle:
            copies = [copy_of(ca, end) for end in (EXPIRED, SOON, LATER)]
            self.assert_expires(LATER, *copies)

    def test_a_trusted_intermediate(self) -> None:
        """
        If both an intermediate and its root are trusted, the earlier expiry counts.
        The trusted copy of the intermediate counts, not the one in the chain.
        """
        root = copy_of(self.root, LATER)
        self.assert_expires(LATER, copy_of(self.middle, LAST), root)
        self.assert_expires(SOON, copy_of(self.middle, SOON), root)


class CertificatesTests(SynchronousTestCase):
    """The files of a node."""

    def setUp(self) -> None:
        """Make the files of one node."""
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        self.authority = trustme.CA()
        given = write_certificate(self.directory, self.authority)
        self.files = {
            "certificate": given["KVS_TLS_CERT"],
            "key": given["KVS_TLS_KEY"],
            "authorities": given["KVS_TLS_CA"],
        }

    def read(self, **files: str) -> Certificates:
        """Read these files, and else the good ones."""
        return Certificates(TlsFiles(**{**self.files, **files}, required=True))

    def assert_refused(self, *words: str, **files: str) -> None:
        """These files are refused in one line that has these words."""
        error = self.assertRaises(BadConfiguration, self.read, **files)
        for word in (*words, *files.values()):
            self.assertIn(word, str(error))
        self.assertNotIn("\n", str(error))

    def test_nodes_trust_the_ca(self) -> None:
        """Nodes of one CA talk to each other, whatever the names that they go by."""
        other = write_certificate(self.directory, self.authority, "b", name="b")
        others = self.read(certificate=other["KVS_TLS_CERT"], key=other["KVS_TLS_KEY"])
        shake_hands(self.read().server(), others.client())
        shake_hands(others.server(), self.read().client())

    def test_a_certificate_vouches_for_itself(self) -> None:
        """Without a CA, nodes trust the certificate that they share, and no other."""
        alone = self.read(authorities=self.files["certificate"])
        shake_hands(alone.server(), alone.client())
        other = write_certificate(self.directory, self.authority, name="b")
        others = self.read(certificate=other["KVS_TLS_CERT"], key=other["KVS_TLS_KEY"])
        self.assertRaises(
            ssl.SSLCertVerificationError, shake_hands, others.server(), alone.client()
        )

    def test_a_certificate_of_another_ca(self) -> None:
        """A certificate that other nodes would refuse is refused at the start."""
        other = write_certificate(self.directory, trustme.CA(), name="b")
        error = self.assertRaises(
            BadConfiguration,
            self.read,
            certificate=other["KVS_TLS_CERT"],
            key=other["KVS_TLS_KEY"],
        )
        self.assertIn("KVS_TLS_CERT (--tls-cert)", str(error))
        self.assertIn("issuer", str(error))

    def test_expiry(self) -> None:
        """A node knows when its certificate expires, and starts with an expired one."""
        end = datetime(2090, 1, 2, tzinfo=UTC)
        write_certificate(self.directory, self.authority, not_after=end)
        certificates = self.read()
        self.assertEqual(certificates.expires(), end.timestamp())
        write_certificate(self.directory, self.authority, not_after=EXPIRED)
        self.assertEqual(certificates.expires(), 0)
        self.assertEqual(self.read().expires(), 0)

    def test_read_again(self) -> None:
        """Files are read again when anything about them changes, also their owner."""
        certificates = self.read()
        before = certificates.server()
        self.assertIs(certificates.server(), before)
        Path(self.files["key"]).chmod(0o400)
        changed = certificates.server()
        self.assertIsNot(changed, before)
        certificates.read_again()
        self.assertIsNot(certificates.server(), changed)

    def test_bad_files(self) -> None:
        """The error for a bad file names its variable and the reason."""
        garbage = self.directory / "garbage"
        garbage.write_text("-----BEGIN CERTIFICATE-----\nx")
        for file, variable in (
            ("certificate", "KVS_TLS_CERT (--tls-cert)"),
            ("key", "KVS_TLS_KEY (--tls-key)"),
            ("authorities", "KVS_TLS_CA (--tls-ca)"),
        ):
            self.assert_refused(variable, "No such file", **{file: "/nowhere"})
            self.assert_refused(variable, **{file: str(garbage)})

    def test_a_key_of_another_certificate(self) -> None:
        """A key that does not belong to the certificate is refused."""
        other = write_certificate(self.directory, self.authority, name="b")
        self.assert_refused("mismatch", key=other["KVS_TLS_KEY"])

    def test_an_encrypted_key(self) -> None:
        """A key with a password is refused, without a prompt for the password."""
        key = serialization.load_pem_private_key(
            Path(self.files["key"]).read_bytes(), None
        )
        encrypted = self.directory / "encrypted"
        encrypted.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.BestAvailableEncryption(b"swordfish"),
            )
        )
        self.assert_refused("not encrypted", key=str(encrypted))
