"""Certificates for nodes of tests."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import trustme

EXPIRED = datetime(2020, 1, 1, tzinfo=UTC)


def write_certificate(
    directory: Path,
    authority: trustme.CA,
    *hosts: str,
    name: str = "node",
    ca: str = "ca.crt",
    not_before: datetime | None = None,
    not_after: datetime | None = None,
) -> dict[str, str]:
    """
    Write the certificate of a node, its key and its CA.

    :param hosts: addresses or names for which it is valid.
    :param name: of the files.
    :param ca: the CA's file; it is made if it does not exist.
    :returns: the node's variables.
    """
    issued = authority.issue_cert(
        *(hosts or ("127.0.0.1",)), not_before=not_before, not_after=not_after
    )
    files = {
        "KVS_TLS_CERT": directory / f"{name}.crt",
        "KVS_TLS_KEY": directory / f"{name}.key",
        "KVS_TLS_CA": directory / ca,
    }
    files["KVS_TLS_CERT"].write_bytes(b"".join(_pem(issued.cert_chain_pems)))
    files["KVS_TLS_KEY"].write_bytes(issued.private_key_pem.bytes())
    if not files["KVS_TLS_CA"].exists():
        files["KVS_TLS_CA"].write_bytes(authority.cert_pem.bytes())
    return {variable: str(path) for variable, path in files.items()}


def _pem(blobs: list[trustme.Blob]) -> list[bytes]:
    return [blob.bytes() for blob in blobs]
