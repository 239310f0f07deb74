"""
Keeps a new certificate of head office from shops, until all of them have its CA.

The shop ``shop7`` is offline while head office replaces its CA::

    kvs link set --all --office-ca both.crt     shop7 does not hear of it
    node.crt is replaced by one of the new CA   the node uses it at once

When ``shop7`` is back, it refuses the certificate, so it can never hear of the new CA.
To refuse the new files would not do either: the operator goes on to remove the old CA,
and clients and restarted nodes would then refuse this node.

But a shop says in its handshake that it is one (``PATIENT``).  So the node gives the
new certificate to all others, keeps the old one for shops, and names ``shop7`` in its
log and in ``kvs link ls``.  ``shop7`` connects, stores the new CA, and the next review
ends the wait.  It also ends when the old certificate expires, or the node restarts,
since only the node's memory has the old key.

``NodeLinks`` calls ``run`` with each survey.  The case is
``test_an_offline_shop_outlasts_all_steps`` in ``links/test_new_certificates.py``.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from datetime import UTC, datetime
from typing import NamedTuple

from twisted.logger import Logger

from twisted_kvs.links.authorities import bundle_of
from twisted_kvs.links.calls.reports import Report
from twisted_kvs.links.ends.reports import LinkReports
from twisted_kvs.links.ends.store import record_key
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.peers.sockets.certificates import (
    Certificates,
    Replacement,
    client_context,
    shake_hands,
)
from twisted_kvs.pem import Bundle

NAMES_MAX = 10
"""How many shops a line of the log names."""
_UNCONFIRMED = "has not confirmed its CA; see: kvs link set --office-ca"
_LACKS = "does not trust its CA; see: kvs link set --office-ca"


class _KnownCa(NamedTuple):
    """What head office knows of the CA of a shop; most shops have the same."""

    ca_id: str
    """Names the CA that the shop has stored; empty if that is not known."""
    has_no_other: bool = False
    """Whether the shop has given up all former CAs."""


class CertificateReview:
    """Decides when shops get the new certificate of this node."""

    _log = Logger()

    def __init__(self, certificates: Certificates | None, reports: LinkReports) -> None:
        self._certificates, self._reports = certificates, reports
        self.warnings: dict[str, str] = {}
        """By name: why the node keeps its old certificate for a shop."""

    @property
    def is_due(self) -> bool:
        return bool(self._certificates and self._certificates.replacement())

    async def run(self, shops: Collection[Shop]) -> None:
        """Review a certificate that waits, if any; fail only with a ``KVSError``."""
        if (certificates := self._certificates) is None:
            return
        replacement = certificates.replacement()
        waiting = await self._stranded(shops, replacement) if replacement else {}
        if replacement and not waiting:
            certificates.approve(replacement)
        self._log_news(replacement, waiting)
        me = self._reports.store.node.me
        self.warnings = {
            name: f"do not restart {me}: it refuses to give shops its new certificate, "
            f"because {name} {why}"
            for name, why in waiting.items()
        }

    def _log_news(self, new: Replacement | None, waiting: dict[str, str]) -> None:
        if new and waiting.keys() - self.warnings.keys():
            self._log.warn(
                "refusing to give shops the new certificate, which could cut off "
                "{names}; they get the old one until all have the new CA, this node "
                "restarts, or {until} UTC; see: kvs link ls",
                names=_listed(waiting),
                until=f"{datetime.fromtimestamp(new.kept_until, UTC):%Y-%m-%d %H:%M}",
            )
        elif new and not waiting and self.warnings:
            self._log.info("shops now get the new certificate")
        elif not new and self.warnings:
            self._log.warn(
                "shops now get the certificate in the TLS files; if that is still the "
                "new one, it may cut off {names}",
                names=_listed(self.warnings),
            )

    async def _stranded(
        self, shops: Collection[Shop], replacement: Replacement
    ) -> dict[str, str]:
        """Return the shops that the new certificate could cut off, with the reasons."""
        reports, reasons = await self._reports.last_reports(), dict[_KnownCa, str]()
        trusts = {
            one.name: _trust_of(reports.get(one.name))
            for one in shops
            if _may_use_tls(reports.get(one.name))
        }
        for trust in dict.fromkeys(trusts.values()):
            await self._reports.store.node.runtime.turn.wait_for_time()
            ca = trust.ca_id and await self._reports.value(
                record_key("ca", trust.ca_id), str
            )
            reasons[trust] = _why_stranded(trust, ca or "", replacement)
        return {name: reasons[one] for name, one in trusts.items() if reasons[one]}


def _may_use_tls(report: Report | None) -> bool:
    urls = report.addresses.dialled if report and report.addresses else ()
    return not urls or any(url.startswith("https:") for url in urls)


def _trust_of(report: Report | None) -> _KnownCa:
    if report is None or report.ca_id is None:
        return _KnownCa("")
    return _KnownCa(report.ca_id, has_no_other=not report.obstacle)


def _why_stranded(trust: _KnownCa, ca: str, replacement: Replacement) -> str:
    """:param ca: the certificates that the shop has stored; empty if not known."""
    if ca:
        if _accepts(bundle_of(ca), replacement.new):
            return ""
        if _accepts(bundle_of(ca), replacement.old):
            return _LACKS
        if trust.has_no_other:
            return ""  # It dials a proxy that has a certificate of its own.
    # Whatever has accepted the old certificate accepts another one of the same CA.
    return "" if _accepts(replacement.old_issuer, replacement.new) else _UNCONFIRMED


def _accepts(bundle: Bundle, server: ssl.SSLContext) -> bool:
    try:
        shake_hands(server, client_context(bundle))
    except ssl.SSLError:
        return False
    return True


def _listed(names: dict[str, str]) -> str:
    more = len(names) - NAMES_MAX
    return ", ".join(sorted(names)[:NAMES_MAX]) + f" and {more} more" * (more > 0)
