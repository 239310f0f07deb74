"""
Says in plain words why a shop has not reached head office.

The log has each reason once, so a reason has no number that changes between tries.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from twisted.internet import error as errors

from twisted_kvs.service.configuration.variables import LINK_PROXY

NO_ANSWER = "no answer in time"
MAYBE_MTU = (
    f"connected, but {NO_ANSWER}; the other end may hang, or the line may be cut or "
    "drop large packets (check its MTU)"
)
LOST = "connection lost"
NOT_IN_DNS = "the name is not found in DNS"
_NOT_YET_VALID, _EXPIRED = 9, 10
"""OpenSSL's codes for the dates of a certificate."""
_OTHER_NAME = 62, 64
"""Its codes for a missing host name, and a missing IP address."""
_NO_TLS = "WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"
_SCHEME = re.compile(r"(?:^|,)\s*([A-Za-z][\w-]{0,19})(?![\w-]*\s*=)(?![\w-])")
"""Matches a kind of login in ``Proxy-Authenticate``, but not its parameters."""
_Fields = Mapping[str, Any]
"""A certificate, as ``getpeercert`` decodes it."""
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


def of_page(status: int, location: str = "", challenges: Iterable[str] = ()) -> str:
    """
    Return the reason for an answer that is not from a node.

    :param challenges: the values of its headers ``Proxy-Authenticate``.
    """
    if status == 407 and (why := _of_logins(challenges)):
        return why
    if 300 <= status < 400 and location:
        # Leave out the query, which differs each time at a login page.
        target = location.partition("?")[0]
        return f"it redirects to {target!a:.100}, and a link follows no redirect"
    if status == 200:
        return "it answers with a web page; the network may want a login"
    if status in _PAGES:
        return f"{_PAGES[status]} ({status})"
    return f"it answers with {status}"


def of_tunnel(status: int, challenges: Iterable[str]) -> str:
    """Return the reason for a proxy's answer to ``CONNECT``."""
    if status == 407 and (why := _of_logins(challenges)):
        return why
    return f"{_TUNNELS.get(status, 'the proxy refuses to connect')} ({status})"


def _of_logins(challenges: Iterable[str]) -> str:
    text = re.sub(r'"(?:[^"\\]|\\.)*"', "", ",".join(challenges))
    schemes = [*dict.fromkeys(_SCHEME.findall(text))]
    if not schemes or "basic" in map(str.lower, schemes):
        return ""
    return (
        f"the proxy wants a login by {' or '.join(schemes[:_NAMES_MAX])}, but a link "
        "knows only Basic; let the proxy offer that, or admit the shop without a login "
        "(407)"
    )


def of_error(error: BaseException) -> str:
    """Return the reason for an error of Twisted, or for an unexpected one."""
    while reasons := getattr(error, "reasons", None):
        error = reasons[0].value
    if isinstance(error, errors.TimeoutError):
        return NO_ANSWER
    if isinstance(error, errors.ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, errors.ConnectionClosed):
        return LOST
    if type(error).__name__ in ("ParseError", "BadResponseVersion"):
        return "it does not speak HTTP"
    if isinstance(error, errors.ConnectError):
        return str(error).partition(": [Failure")[0]
    return f"unexpected {type(error).__name__}: {error}".removesuffix(": ")


def of_tls(error: ssl.SSLError, session: Any, host: str, *, has_ca: bool) -> str:
    """
    Return why TLS has failed.

    :param session: the ``SSLObject`` of the connection.
    :param has_ca: whether the link has a CA; else the system's are trusted.
    """
    if not isinstance(error, ssl.SSLCertVerificationError):
        if error.reason in _NO_TLS:
            return "it does not speak TLS"
        said = error.reason or "unknown error"
        return f"TLS has failed: {said.replace('_', ' ').lower()}"
    # The public method is new in Python 3.13, and does not decode the certificates.
    sent = session._sslobj.get_unverified_chain()  # noqa: SLF001 - see above
    if not (chain := [one.get_info() for one in sent or ()]):
        return f"its certificate is not valid: {error.verify_message}"
    if error.verify_code in _OTHER_NAME:
        return _of_names(chain[0], host)
    if error.verify_code in (_NOT_YET_VALID, _EXPIRED):
        issuers = {one["issuer"] for one in chain}
        trusted = [c for c in session.context.get_ca_certs() if c["subject"] in issuers]
        # Of several CAs with one name, the one that lasts longest has the best chance.
        trusted.sort(key=lambda one: ssl.cert_time_to_seconds(one["notAfter"]))
        is_early = error.verify_code == _NOT_YET_VALID
        return _of_dates(chain + trusted[-1:], is_early=is_early)
    expected = "the CA of the link" if has_ca else "a CA that this system trusts"
    issuer = ", ".join(value for part in chain[-1]["issuer"] for _, value in part)
    return (
        f"its certificate is not from {expected} (issuer {issuer!a:.80}: "
        f"{error.verify_message})"
    )


def _of_names(certificate: _Fields, host: str) -> str:
    names = [
        ascii(name)[1:-1]
        for kind, name in certificate.get("subjectAltName", ())
        if kind in ("DNS", "IP Address")
    ]
    more = " and others" if len(names) > _NAMES_MAX else ""
    listed = ", ".join(names[:_NAMES_MAX]) or "no name"
    return f"its certificate lacks the name {host}; it has {listed}{more}"


def _of_dates(chain: Sequence[_Fields], *, is_early: bool) -> str:
    """Name the certificate that begins last, or ends first."""
    field = "notBefore" if is_early else "notAfter"
    limits = [ssl.cert_time_to_seconds(one[field]) for one in chain]
    limit = max(limits) if is_early else min(limits)
    whose = "the certificate of its CA" if limits.index(limit) else "its certificate"
    minute = f"{datetime.fromtimestamp(limit, UTC):%Y-%m-%d %H:%M} UTC"
    if is_early:
        return (
            f"{whose} is not valid before {minute}; check the shop's clock, which is "
            "earlier"
        )
    return (
        f"{whose} has expired at {minute}; renew it, unless the shop's clock is wrong"
    )
