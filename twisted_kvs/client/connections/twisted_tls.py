"""TLS for the client for Twisted; imported at the first use of TLS."""

from __future__ import annotations

import re
from functools import lru_cache
from pathlib import Path

from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.ssl import (
    Certificate,
    VerificationError,
    optionsForClientTLS,
    trustRootFromCertificates,
)
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol

from twisted_kvs.pem import read_bundle

from . import tls
from .pool import NO_TLS, OTHER_NAME, UNTRUSTED, VERIFY_FAILED


def tls_options(ca: str | None, host: str) -> IOpenSSLClientConnectionCreator:
    """
    Return TLS client options that verify the certificate of ``host``.

    :param ca: file with the certificates to trust; None: the system's certificates.
    :raises OSError: if the file cannot be read, or has no certificate.
    """
    # This call raises the usual error if the file has no certificate.
    tls.tls_context(ca)
    return _cached_options(ca, host, tls.modified_ns(ca))


@lru_cache(maxsize=64)
def _cached_options(
    ca: str | None, host: str, _modified_ns: int
) -> IOpenSSLClientConnectionCreator:
    if ca is None:
        return optionsForClientTLS(host)
    blocks = read_bundle(Path(ca).read_bytes()).certificates
    texts = [one for one in blocks if b" TRUSTED " not in one[:30]]  # Twisted cannot.
    root = trustRootFromCertificates([Certificate.loadPEM(text) for text in texts])
    return optionsForClientTLS(host, trustRoot=root)


def explain(error: object) -> str:
    """Say why a handshake has failed, in the words of the other clients."""
    if isinstance(error, VerificationError):
        return f"{VERIFY_FAILED}: {OTHER_NAME}"
    # Name both causes: pyOpenSSL has only OpenSSL's text, which does not tell them
    # apart.
    if VERIFY_FAILED in str(error):
        return f"{VERIFY_FAILED}: {UNTRUSTED}, or it has expired"
    if re.search("wrong version number|record layer failure", str(error)):
        return NO_TLS
    return str(error)


async def connect(
    endpoint: IStreamClientEndpoint,
    factory: IProtocolFactory,
    *,
    ca: str | None,
    host: str,
    clock: IReactorTime,
) -> IProtocol:
    """
    Connect, and begin a handshake; return the protocol of ``factory``.

    ``wrapClientTLS`` does the same, but always with the globally installed reactor.
    """
    tls_factory = TLSMemoryBIOFactory(tls_options(ca, host), True, factory, clock)
    tls_protocol = await endpoint.connect(tls_factory)
    assert isinstance(tls_protocol, TLSMemoryBIOProtocol)
    return tls_protocol.wrappedProtocol
