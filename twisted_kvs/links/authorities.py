"""
Says whether a shop can use a CA, before it has to.

An operator gives the shops a file with the old CA and the new one, which has expired or
is cut off.  Each shop still reaches head office through the old CA, so it would report
that it has taken the file.  When the certificates change, all shops are cut off.

So ``kvs link`` refuses such a file, and a shop that gets one anyway says so.  The shop
still trusts the rest of the file: a refusal could only cut it off sooner.

``FleetCommands`` and ``cli/link_options.py`` call ``check_ca``, and ``RemoteOffice``
calls ``why_unusable``.  The cases are in ``links/test_authorities.py``.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.pem import Bundle, read_bundle


@lru_cache(maxsize=8)
def bundle_of(ca: str) -> Bundle:
    """Return the certificates in the CA of a link, and its first fault."""
    try:
        return read_bundle(ca.encode(errors="replace"))
    except BadConfiguration:
        return Bundle((), "text in more than one encoding")


def why_unusable(ca: str, wall_s: float) -> str:
    """Return the part of a CA that a shop cannot use; empty if there is none."""
    bundle = bundle_of(ca)
    if bundle.fault or not bundle.certificates:
        return bundle.fault or "no valid certificate"
    certificates = [*_parsed(bundle)]
    # A CA may be there twice, with its old certificate and a renewed one.
    valid = [c for c in certificates if c.not_valid_after_utc.timestamp() > wall_s]
    for one in certificates:
        if not any(_is_same_ca(one, other) for other in valid):
            return (
                f"the certificate {_name(one)}, which has expired on "
                f"{one.not_valid_after_utc:%Y-%m-%d}"
            )
    return ""


def check_ca(ca: str, wall_s: float) -> None:
    """Raise ``BadConfiguration`` unless a shop can use all of a CA."""
    if why := why_unusable(ca, wall_s):
        raise BadConfiguration(f"the CA has {why}")


def doubts(ca: str) -> Iterator[str]:
    """Yield a warning for each certificate that can sign no other."""
    bundle, context = bundle_of(ca), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    bundle.add_to(context)
    signers = context.get_ca_certs(binary_form=True)
    with suppress(ValueError):
        known = {*map(x509.load_der_x509_certificate, signers)}
        for one in _parsed(bundle):
            if one not in known:
                yield (
                    f"{_name(one)} is no CA, so shops accept only this very "
                    "certificate, and none that it has signed"
                )


def has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Whether a CA has signed a certificate itself."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def _parsed(bundle: Bundle) -> Iterator[x509.Certificate]:
    for block in bundle.certificates:
        # OpenSSL has loaded the block, and its verdict counts.
        with suppress(ValueError, x509.InvalidVersion):
            certificate = x509.load_pem_x509_certificate(block)
            _name(certificate)
            yield certificate


def _is_same_ca(one: x509.Certificate, other: x509.Certificate) -> bool:
    return one is other or (
        one.subject == other.subject and one.public_key() == other.public_key()
    )


def _name(certificate: x509.Certificate) -> str:
    return f"{certificate.subject.rfc4514_string()!a:.80}"
