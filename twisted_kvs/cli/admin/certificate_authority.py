"""
The certificate authority (CA) of ``kvs init``, and its TLS certificates for nodes.

Certificates have the extensions of RFC 5280, without which Python 3.13 refuses them.
"""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from tempfile import NamedTemporaryFile
from typing import TypeAlias

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.links.authorities import has_signed
from twisted_kvs.peers.sockets.certificates import shake_hands
from twisted_kvs.pem import normal_pem

CA_LIFE = timedelta(days=3650)
NODE_LIFE = timedelta(days=730)
"""The validity of a node's certificate; Apple's systems refuse more than 825 days."""
BACKDATING = timedelta(days=1)
"""How far back a certificate's validity begins, since some clocks are behind."""

Key: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
_PEM = serialization.Encoding.PEM


def make_key() -> bytes:
    """Return a new EC private key as unencrypted PEM."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def load_key(pem: bytes) -> Key:
    """
    Parse a private key from PEM.

    :raises BadConfiguration: unless it is an EC or RSA key without a password.
    """
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        key = serialization.load_pem_private_key(normal_pem(pem), None)
        if isinstance(key, Key):
            return key
    raise BadConfiguration("expected an EC or RSA key as PEM, without a password")


def make_ca(key: Key, now: datetime) -> bytes:
    """Return the self-signed certificate of a new CA, as PEM."""
    name = _name("kvs CA")
    return (
        _new_builder(name, key, now)
        .issuer_name(name)
        .not_valid_after(now + CA_LIFE)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(is_ca=True), critical=True)
        .sign(key, hashes.SHA256())
        .public_bytes(_PEM)
    )


class Authority:
    """The cluster's certificate authority, which signs the nodes' TLS certificates."""

    def __init__(self, certificates: bytes, key: Key, now: datetime) -> None:
        """
        :param certificates: the CA's certificates as PEM, one of them for ``key``;
            there are two while an operator replaces the CA.
        :raises BadConfiguration: if no certificate matches the key, or the matching
            certificate has expired.
        """
        try:
            parsed = x509.load_pem_x509_certificates(normal_pem(certificates))
        except ValueError:
            parsed = []
        for_key = [one for one in parsed if one.public_key() == key.public_key()]
        if not for_key:
            raise BadConfiguration("expected the CA's certificate as PEM, for its key")
        self._ca_cert = max(for_key, key=lambda one: one.not_valid_after_utc)
        self._has_rival = any(
            one not in for_key and not has_signed(one, self._ca_cert) for one in parsed
        )
        self._key = key
        self._now = now
        if self._ca_cert.not_valid_after_utc <= now:
            raise BadConfiguration("the CA has expired; replace it")

    def as_successor(self) -> bytes:
        """Return the CA's certificate if it may be replacing another one; else b""."""
        return self._ca_cert.public_bytes(_PEM) if self._has_rival else b""

    def certify(self, key: Key, hosts: Iterable[str]) -> bytes:
        """Return a node's certificate for these host names and IP addresses."""
        names = [_general_name(host) for host in dict.fromkeys(hosts)]
        expires = min(self._now + NODE_LIFE, self._ca_cert.not_valid_after_utc)
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
        return (
            _new_builder(_name("kvs node"), key, self._now)
            .issuer_name(self._ca_cert.subject)
            .not_valid_after(expires)
            .add_extension(x509.BasicConstraints(False, None), critical=True)
            .add_extension(_key_usage(is_ca=False), critical=True)
            .add_extension(usage, critical=False)
            .add_extension(self._identifier(), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(self._key, hashes.SHA256())
            .public_bytes(_PEM)
        )

    def why_refused(self, hosts: Iterable[str]) -> str:
        """
        Return why OpenSSL refuses this CA's certificates for these hosts; else "".

        An operator's own CA may be limited to some names or uses.
        """
        key = make_key()  # Use a throwaway key, since it must go into a file.
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with NamedTemporaryFile(buffering=0) as file:
            file.write(key + self.certify(load_key(key), hosts))
            server.load_cert_chain(file.name)
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.check_hostname = False
        client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        client.load_verify_locations(cadata=self._ca_cert.public_bytes(_PEM).decode())
        try:
            shake_hands(server, client)
        except ssl.SSLCertVerificationError as error:
            return error.verify_message
        return ""

    def _identifier(self) -> x509.AuthorityKeyIdentifier:
        """
        Return the key identifier in the CA's certificate.  Derive an identifier only if
        the certificate has none: the CA may have derived it in another way.
        """
        try:
            extensions = self._ca_cert.extensions
            key_id = extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        except x509.ExtensionNotFound:
            public = self._key.public_key()
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(public)
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)


def names_host(pem: bytes, host: str) -> bool:
    """Whether a certificate is valid for a host; False if it cannot be read."""
    try:
        certificate = x509.load_pem_x509_certificate(normal_pem(pem))
        extensions = certificate.extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except (BadConfiguration, ValueError, x509.ExtensionNotFound):
        return False
    return _general_name(host) in list(names.value)


def _new_builder(
    subject: x509.Name, key: Key, now: datetime
) -> x509.CertificateBuilder:
    public = key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATING)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), False)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
