"""
The TLS certificates of a node, reloaded when their files change.

Invariant: there is always a usable certificate.  If new files are broken, the node goes
on with what it read before.

Peers and clients get a new certificate at once.  Shops get it only after a review,
since they may lack its CA (``links/office/certificate_review.py``).
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from twisted.logger import Logger

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.pem import Bundle, for_openssl, read_bundle, read_pem
from twisted_kvs.runtime.clock import seconds

RETRY_S = 1.0
"""Interval for loading files again that were unusable and have not changed."""
KEPT_UNTIL_S = 3600.0
"""So long before the old certificate expires, shops get the new one without review."""
_EXPIRED = 10
"""OpenSSL's ``X509_V_ERR_CERT_HAS_EXPIRED``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """The paths of a node's TLS files, and whether TLS is required."""

    certificate: str
    """PEM file with this node's certificate and its intermediate certificates."""
    key: str
    """PEM file with the private key of this node's certificate."""
    authorities: str
    """PEM file with the CA certificates by which the node verifies its peers."""
    required: bool
    """Whether TLS is required; if not, the node also accepts plain text, and falls back
    to it with peers."""


class _Contexts(NamedTuple):
    server: ssl.SSLContext
    client: ssl.SSLContext
    expires: float
    chain: tuple[bytes, ...]
    """The node's certificate and its CAs up to a trusted one, in DER; empty if it had
    expired."""


class Replacement(NamedTuple):
    """A certificate that shops still get, and the one that all others get."""

    old: ssl.SSLContext
    new: ssl.SSLContext
    old_issuer: Bundle
    """The CA that has signed the old one; that certificate itself if it is trusted."""
    kept_until: float
    """When shops get the new one in any case, in seconds since the epoch."""


_FileStats = tuple[tuple[int, ...], ...]


class Certificates:
    """Provides a node's TLS contexts, and reloads them when their files change."""

    _log = Logger()

    def __init__(
        self,
        files: TlsFiles,
        *,
        now: Callable[[], float] = seconds,
        wall_us: Callable[[], int] | None = None,
    ) -> None:
        """
        Load the certificate, the key and the CA certificates.

        :param now: returns monotonic seconds.
        :param wall_us: the wall clock of a node that reviews each ``replacement``.
        :raises BadConfiguration: with one line, if they cannot be used.
        """
        self.files = files
        self._stats = self._stat_files()
        self._contexts = self._of_shops = _read(files)
        self._now, self._wall_us = now, wall_us
        self._problem = ""
        """Why the latest TLS files cannot be used; empty if they are in use."""
        self._tried_at = 0.0

    def server(self) -> ssl.SSLContext:
        return self._newest().server

    def client(self) -> ssl.SSLContext:
        return self._newest().client

    def server_for_shops(self) -> ssl.SSLContext:
        replacement = self.replacement()
        return replacement.old if replacement else self._of_shops.server

    def replacement(self) -> Replacement | None:
        """Return the change that waits for ``approve``; None if none does."""
        new, old = self._newest(), self._of_shops
        until = old.expires - KEPT_UNTIL_S
        if new.chain == old.chain or not self._wall_us or until < self._wall_us() / 1e6:
            self._of_shops = new
            return None
        return Replacement(old.server, new.server, _bundle(old.chain[:2][-1:]), until)

    def approve(self, replacement: Replacement) -> None:
        """Give shops the new certificate, unless the files have changed again."""
        if replacement.new is self._contexts.server:
            self._of_shops = self._contexts

    def expires(self) -> float:
        """
        Return when the certificate or one of its CAs expires, whichever is first.

        :returns: seconds since the epoch; 0 if it had expired when it was read.
        """
        return self._newest().expires

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_certificate_expires_timestamp_seconds",
            "When the first certificate of this node's TLS chain expires, the CA "
            "included, in seconds since the epoch; 0 if it had when it was read.",
            self.expires(),
        )

    def read_again(self) -> None:
        """Reload the TLS files now, and log whether they can be used."""
        self._problem = ""
        self._reload(self._stat_files())

    def _newest(self) -> _Contexts:
        stats = self._stat_files()
        # Retry unusable files: they may become valid, or their directory readable.
        is_retry_due = self._problem and self._now() - self._tried_at >= RETRY_S
        if is_retry_due or stats != self._stats:
            self._reload(stats)
        return self._contexts

    def _reload(self, stats: _FileStats) -> None:
        self._stats, self._tried_at = stats, self._now()
        before, self._problem = self._problem, ""
        try:
            self._contexts = _read(self.files)
        except BadConfiguration as error:
            self._problem = str(error)
            if self._problem != before:
                self._log.error(
                    "cannot use the new TLS files, going on with the old ones: {error}",
                    error=error,
                )
        else:
            self._log.info("the new TLS files are in use")

    def _stat_files(self) -> _FileStats:
        """
        Return inode, size and times of the TLS files that exist, to detect changes.
        """
        files, stats = self.files, []
        for path in (files.certificate, files.key, files.authorities):
            try:
                file = os.stat(path)
            except OSError:
                continue
            # The ctime changes with the owner and the permissions, too.
            times = file.st_mtime_ns, file.st_ctime_ns
            stats.append((file.st_ino, file.st_size, *times))
        return tuple(stats)


def _read(files: TlsFiles) -> _Contexts:
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # Without renegotiation a write never waits for the other end.
    server.options |= ssl.OP_NO_RENEGOTIATION
    _check_certificate(files.certificate)
    client = client_context(_read_authorities(files.authorities))
    try:
        with for_openssl(files.certificate) as chain, for_openssl(files.key) as key:
            # Pass an empty password, or OpenSSL would ask for one on the terminal.
            server.load_cert_chain(chain, key, password="")
    except (OSError, ValueError) as error:
        raise BadConfiguration(
            f"KVS_TLS_KEY (--tls-key): got {files.key!r} ({_reason(error)}), expected "
            f"a PEM file with the private key of {files.certificate}, not encrypted"
        ) from None
    try:
        expires, chain_der = _expires(server, client), tuple(_chain(server, client))
    except ssl.SSLCertVerificationError as error:
        if error.verify_code != _EXPIRED:
            raise BadConfiguration(
                f"KVS_TLS_CERT (--tls-cert): got {files.certificate!r}, expected a "
                f"certificate that is valid by {files.authorities}, as for other nodes "
                f"({error.verify_message})"
            ) from None
        # Start with an expired certificate, too: it can be renewed without a restart.
        expires, chain_der = 0.0, ()
    return _Contexts(server, client, expires, chain_der)


def client_context(
    authorities: Bundle | None, *, partial_chain: bool = True
) -> ssl.SSLContext:
    """
    Return the context with which a node dials a peer, or a shop its head office.

    :param authorities: the CAs to trust; None: those of the system.
    :param partial_chain: whether a trust anchor may be other than a root CA.
    """
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Check no host name: nodes have many, and their signed messages say who they are.
    client.check_hostname = False
    if partial_chain:
        client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if authorities is None:
        client.load_default_certs()
    else:
        authorities.add_to(client)
    return client


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> ssl.SSLObject:
    """
    Do a TLS handshake in memory, to check that the client context accepts the server's
    certificate.

    :returns: the client's end.
    :raises ssl.SSLError: if one end refuses the other.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    asker = client.wrap_bio(to_client, to_server, server_side=False)
    ends = [asker, server.wrap_bio(to_server, to_client, server_side=True)]
    while ends:
        try:
            ends[0].do_handshake()
            ends.pop(0)
        except ssl.SSLWantReadError:
            ends.reverse()
    return asker


def _expires(server: ssl.SSLContext, client: ssl.SSLContext) -> float:
    """
    Return when the first certificate of the server's chain expires.

    OpenSSL builds the chain, so CAs that are trusted but have not signed it do not
    count.

    :raises ssl.SSLCertVerificationError: if the chain is invalid, or has expired.
    """
    chain = _chain(server, client)
    trusted = set(client.get_ca_certs(binary_form=True))
    # Nodes stop at a trusted intermediate, but most clients go on to its root.
    try:
        chain = _chain(server, _trusting(trusted, partial_chain=False))
        has_root = True
    except ssl.SSLCertVerificationError as error:
        if error.verify_code == _EXPIRED:
            raise
        has_root = False
    known, expires = trusted | chain.keys(), min(chain.values())
    # When a CA expires, OpenSSL goes on with a renewed copy, if that is trusted, too.
    with suppress(ssl.SSLCertVerificationError):
        while (first := min(chain, key=chain.__getitem__)) in trusted:
            trusted.remove(first)
            chain = _chain(server, _trusting(trusted, partial_chain=not has_root))
            if chain.keys() <= known:
                expires = max(expires, min(chain.values()))
    return float(expires)


def _trusting(authorities: set[bytes], *, partial_chain: bool) -> ssl.SSLContext:
    return client_context(_bundle(sorted(authorities)), partial_chain=partial_chain)


def _bundle(certificates: Iterable[bytes]) -> Bundle:
    return Bundle(tuple(ssl.DER_cert_to_PEM_cert(c).encode() for c in certificates), "")


def _chain(server: ssl.SSLContext, client: ssl.SSLContext) -> dict[bytes, int]:
    """Return the certificates of the verified chain, in DER, and when each expires."""
    # The public method is new in Python 3.13, and does not decode the dates.
    end: Any = shake_hands(server, client)
    return {
        ssl.PEM_cert_to_DER_cert(certificate.public_bytes()): ssl.cert_time_to_seconds(
            certificate.get_info()["notAfter"]
        )
        for certificate in end._sslobj.get_verified_chain()  # noqa: SLF001 - see above
    }


def _check_certificate(path: str) -> None:
    try:
        with for_openssl(path) as readable:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(readable)
    except OSError as error:
        raise BadConfiguration(
            f"KVS_TLS_CERT (--tls-cert): got {path!r} ({_reason(error)}), expected a "
            "PEM file with a certificate"
        ) from None


def _read_authorities(path: str) -> Bundle:
    try:
        (bundle := read_bundle(read_pem(path))).check()
    except (OSError, BadConfiguration) as error:
        raise BadConfiguration(
            f"KVS_TLS_CA (--tls-ca): got {path!r} ({_reason(error)}), expected a PEM "
            "file with certificates"
        ) from None
    return bundle


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return (error.reason or "no valid PEM").replace("_", " ").lower()
    return getattr(error, "strerror", None) or str(error)
