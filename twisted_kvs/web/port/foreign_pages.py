"""
Keeps web pages of other sites away from a node whose clients need no token.

A developer runs a node on localhost, and visits ``evil.example.com``.  That page has
two ways in::

    POST http://127.0.0.1:8080/kvs/links/remove    as text/plain, which needs no consent
    GET  http://evil.example.com:8080/v1/keys      after that name has become 127.0.0.1

The first is cross-site request forgery: the page cannot read the answer, but the shop
is gone.  Its header ``Origin`` names the page.  The second is DNS rebinding: the
browser takes the node for the page's own server, and lets it read everything.  Such a
GET has no ``Origin``, and over plain HTTP no ``Sec-Fetch-Site``.  Only ``Host`` shows
it, so a node answers under no name that a stranger could own.

``Connections.admit`` and the demo's web server call ``check``.  The cases are in
``web/port/test_foreign_pages.py``.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable
from functools import lru_cache

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Forbidden
from twisted_kvs.core.names import quoted, split_name

PRIVATE_DOMAINS = (
    *(".localhost", ".local", ".internal", ".home.arpa", ".test", ".example"),
    *(".invalid", ".corp", ".home", ".lan", ".localdomain", ".svc", ".consul"),
)
"""Nobody can register a name in these domains in public DNS."""


class ForeignPages:
    """Checks the headers ``Host`` and ``Origin`` of a request."""

    def __init__(
        self,
        *,
        hosts: Iterable[str] = (),
        origins: Iterable[str] = (),
        members: Callable[[], Iterable[Name]] = tuple,
    ) -> None:
        """
        :param hosts: further names of this node, in lower case; ``*``: any name.
        :param origins: the web origins that the operator allows; ``*``: all.
        :param members: returns the addresses of the cluster's nodes.
        """
        self._hosts, self._origins = frozenset(hosts), frozenset(origins)
        self._members = members

    def check(self, host: bytes, origin: bytes | None, *, is_proven: bool) -> None:
        """
        Raise ``Forbidden`` if a page of another site may have sent a request.

        :param host: the header ``Host``; empty if there is none.
        :param is_proven: whether rebinding is ruled out, as by a certificate.
        """
        if not (is_proven or _is_private(host) or self._is_own(_name_in(host))):
            raise Forbidden(
                f"this node does not answer under the name {quoted(_name_in(host))}, "
                "which a foreign web page could use; list it in KVS_ALLOWED_HOSTS"
            )
        if origin is not None:
            self._check_origin(origin.decode("latin-1").lower(), host.lower())

    def _is_own(self, name: str) -> bool:
        if name in self._hosts or "*" in self._hosts:
            return True
        return any(name == split_name(member)[0] for member in self._members())

    def _check_origin(self, origin: str, host: bytes) -> None:
        authority = origin.partition("://")[2].encode("latin-1")
        if authority and authority == host:
            return
        # A reverse proxy may replace ``Host``, and leave the page's own origin.
        is_behind_proxy = bool(authority) and _name_in(authority) in self._hosts
        if not (is_behind_proxy or origin in self._origins or "*" in self._origins):
            raise Forbidden(
                f"pages of {quoted(origin)} may not use this node; list that origin in "
                "KVS_CORS_ORIGINS, or the name of a proxy in KVS_ALLOWED_HOSTS"
            )


def _name_in(host: bytes) -> str:
    """Return the name or address in a ``Host`` header, without port and brackets."""
    text = host.decode("latin-1").lower()
    if text.startswith("["):
        return text[1:].partition("]")[0]
    return text.partition(":")[0].removesuffix(".")


@lru_cache(maxsize=64)
def _is_private(host: bytes) -> bool:
    """Whether public DNS cannot lead a browser here under this ``Host``."""
    name = _name_in(host)
    if "." not in name or name.endswith(PRIVATE_DOMAINS):
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
