"""
Says in plain words why a shop has not reached head office.

The log has each reason once, so a reason has no number that changes between tries.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime

from cryptography import x509
from OpenSSL import SSL, crypto
from service_identity import CertificateError, VerificationError
from service_identity.cryptography import (
    verify_certificate_hostname,
    verify_certificate_ip_address,
)
from twisted.internet import error as errors
from twisted.internet.abstract import isIPAddress, isIPv6Address

from twisted_kvs.service.configuration.variables import LINK_PROXY

NO_ANSWER = "no answer in time"
MAYBE_MTU = (
    f"connected, but {NO_ANSWER}; the other end may hang, or the line may be cut or "
    "drop large packets (check its MTU)"
)
LOST = "connection lost"
_NOT_YET_VALID, _EXPIRED = 9, 10
"""OpenSSL's codes for the dates of a certificate."""
_NAMES_MAX = 5
"""How many names of a certificate a reason lists."""
_PAGES = {
    401: "a web server or proxy asks for a login of its own",
    403: "a web server or proxy forbids the request",
    404: "a web server there does not pass this path on to a node",
    407: f"the proxy wants a user name and password, or others; see {LINK_PROXY}",
    408: "a proxy has not waited for the whole request",
    429: "a proxy limits the number of requests",
    502: "a proxy answers, but cannot reach a node",
    503: "a proxy answers, but has no node that is ready",
    504: "a proxy answers, but no node has answered it in time",
}
_TUNNELS = {
    401: _PAGES[407],  # Tinyproxy sends this for a wrong password.
    403: "the proxy forbids this address; many proxies allow only port 443",
    407: _PAGES[407],
    **dict.fromkeys((500, 502, 503, 504), "the proxy cannot reach this address"),
}


def of_page(status: int, location: str = "") -> str:
    """Return the reason for an answer that is not from a node."""
    if 300 <= status < 400 and location:
        # Leave out the query, which differs each time at a login page.
        target = location.partition("?")[0]
        return f"it redirects to {target!a:.100}, and a link follows no redirect"
    if status == 200:
        return "it answers with a web page; the network may want a login"
    if status in _PAGES:
        return f"{_PAGES[status]} ({status})"
    return f"it answers with {status}"


def of_tunnel(status: int) -> str:
    """Return the reason for a proxy's answer to ``CONNECT``."""
    return f"{_TUNNELS.get(status, 'the proxy refuses to connect')} ({status})"


def of_error(error: BaseException) -> str:
    """Return the reason for an error of Twisted or OpenSSL."""
    while reasons := getattr(error, "reasons", None):
        error = reasons[0].value
    if isinstance(error, errors.TimeoutError):
        return NO_ANSWER
    if isinstance(error, errors.ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, errors.ConnectionClosed):
        return LOST
    if isinstance(error, errors.DNSLookupError):
        return "the name is not found in DNS"
    if type(error).__name__ in ("ParseError", "BadResponseVersion"):
        return "it does not speak HTTP"
    # Match the text: pyOpenSSL has no error classes for these failures.
    if "certificate verify failed" in (text := str(error)):
        return "its certificate is not valid"
    if "wrong version number" in text or "record layer failure" in text:
        return "it does not speak TLS"
    if isinstance(error, SSL.Error) and (said := re.search(r"'([^']+)'\)\]", text)):
        return f"TLS has failed: {said[1]}"
    return text or type(error).__name__


def of_certificate(tls: SSL.Connection, host: str, *, has_ca: bool) -> str:
    """
    Return why a handshake has refused the certificate; empty if it has no fault.

    This only explains the handshake's decision, and takes no part in it.

    :param has_ca: whether the link has a CA; else the system's are trusted.
    """
    chain, store = tls.get_peer_cert_chain(), tls.get_context().get_cert_store()
    if not chain or store is None:
        return ""
    try:
        crypto.X509StoreContext(store, chain[0], chain[1:]).verify_certificate()
    except crypto.X509StoreContextError as error:
        return _of_chain(error, has_ca=has_ca)
    certificate = chain[0].to_cryptography()
    is_address = isIPAddress(host) or isIPv6Address(host)
    check = verify_certificate_ip_address if is_address else verify_certificate_hostname
    try:
        check(certificate, host)
    except (VerificationError, CertificateError, ValueError):
        names = [*_names(certificate)]
        more = " and others" if len(names) > _NAMES_MAX else ""
        listed = ", ".join(names[:_NAMES_MAX]) or "no name"
        return f"its certificate lacks the name {host}; it has {listed}{more}"
    return ""


def _of_chain(error: crypto.X509StoreContextError, *, has_ca: bool) -> str:
    code, depth, *_ = error.errors
    certificate = error.certificate.to_cryptography()
    whose = "the certificate of its CA" if depth else "its certificate"
    if code == _NOT_YET_VALID:
        return (
            f"{whose} is not valid before {_minute(certificate.not_valid_before_utc)}; "
            "check the shop's clock, which is earlier"
        )
    if code == _EXPIRED:
        return (
            f"{whose} has expired at {_minute(certificate.not_valid_after_utc)}; "
            "renew it, unless the shop's clock is wrong"
        )
    trusted = "the CA of the link" if has_ca else "a CA that this system trusts"
    issuer = certificate.issuer.rfc4514_string()
    return f"its certificate is not from {trusted} (issuer {issuer!a:.80}: {error})"


def _minute(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC"


def _names(certificate: x509.Certificate) -> Iterator[str]:
    with suppress(x509.ExtensionNotFound, ValueError):
        kind = x509.SubjectAlternativeName
        for name in certificate.extensions.get_extension_for_class(kind).value:
            if isinstance(name, x509.DNSName | x509.IPAddress):
                yield ascii(str(name.value))[1:-1]
