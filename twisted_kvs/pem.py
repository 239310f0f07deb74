"""
Reads PEM files as people save them: in UTF-16, indented, or with other line ends.

OpenSSL finds no block in such a file.  So every reader gets the normal form, also of a
file that would do as it is.

OpenSSL also skips what it does not recognize.  An operator appends a new CA to
``ca.crt``, but as PKCS #7, or without the first dash.  The file loads, and trusts only
the old CA; that shows weeks later, when the certificates change.  So ``read_bundle``
accounts for each part of a file of CAs.  Nodes, shops and ``kvs link`` all use it.

The case is ``test_a_part_that_cannot_be_read_is_named`` in ``test_pem.py``.
"""

from __future__ import annotations

import errno
import os
import re
import ssl
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from tempfile import TemporaryFile
from typing import NamedTuple

from .core.errors import BadConfiguration
from .text import decode

FILE_BYTES_MAX = 16 * 2**20
"""Limit for a file; all public CAs together take less than a fiftieth of it."""
_LINE_END = re.compile(r"[\r\n\ufeff]")
"""``cat`` leaves a byte order mark where it has joined two files."""
_BOUNDARY = re.compile(r"(-----(?:BEGIN|END) [A-Z0-9 ]+-----)")
_BLOCK = re.compile(
    rb"^-----BEGIN ([A-Z0-9 ]+)-----\n(?:(?!-----).*\n)*-----END \1-----\n",
    re.MULTILINE,
)
_CERTIFICATES = b"CERTIFICATE", b"TRUSTED CERTIFICATE", b"X509 CERTIFICATE"
_BESIDE_CERTIFICATES = b"PRIVATE KEY", b"PARAMETERS", b"CRL"
"""A PEM block is no CA, and is skipped, if its label ends in one of these."""
_DER = b"\x06\x03\x55\x04"
"""Each name in a binary certificate has this start of an object identifier."""
_REMAINS = re.compile(rb"\B-(?:BEGIN|END) |^MI[IG][A-Za-z0-9+/]{57}", re.MULTILINE)
"""Matches a damaged boundary, or the first line of a certificate without boundaries."""
_PKCS7 = b"KoZIhvcNAQcC"
"""The object identifier at the start of PKCS #7, in base64."""
_DAMAGED = "a certificate that is cut off or damaged"


class Bundle(NamedTuple):
    """The content of a file of CAs."""

    certificates: tuple[bytes, ...]
    """The blocks that OpenSSL can load, in normal form."""
    fault: str
    """Describes the first part that may be meant as a CA, and cannot be loaded."""

    def check(self) -> None:
        """Raise ``BadConfiguration`` if a part cannot be loaded, or none is there."""
        if self.fault or not self.certificates:
            raise BadConfiguration(self.fault or "no valid certificate")

    def add_to(self, context: ssl.SSLContext) -> None:
        """Let a context trust the certificates."""
        if self.certificates:
            _load(b"".join(self.certificates), context)


def normal_pem(content: bytes) -> bytes:
    """
    Return a PEM file in UTF-8, without comments, indentation and blank lines.

    :raises BadConfiguration: if a part of it has another encoding.
    """
    text = decode(content)
    if "-\0-\0" in text:
        raise BadConfiguration(
            "got a file that is only in part UTF-8; save it as UTF-8"
        )
    lines = [line.strip() for line in _LINE_END.split(text)]
    # A boundary gets a line of its own: it may follow a quote, or the last block's end.
    parts = (x for line in lines if line[:1] != "#" for x in _BOUNDARY.split(line))
    normal = "".join(f"{part}\n" for part in map(str.strip, parts) if part)
    return normal.encode(errors="surrogateescape")


def read_bundle(content: bytes) -> Bundle:
    """
    Return the certificates of a PEM file, and its first fault.

    :raises BadConfiguration: if a part of it has another encoding.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    pem, at = normal_pem(content), 0
    certificates, fault = list[bytes](), ""

    def note(what: str) -> None:
        nonlocal fault
        if what and not fault:
            place = f" after certificate {len(certificates)}" if certificates else ""
            fault = what.replace("{place}", place)

    for block in _BLOCK.finditer(pem):
        note(_fault_outside(pem[at : block.start()]))
        note(why := _fault_of(block[1], block[0], context))
        if block[1] in _CERTIFICATES and not why:
            certificates.append(block[0])
        at = block.end()
    note(_fault_outside(pem[at:]))
    return Bundle(tuple(certificates), fault)


def _fault_outside(text: bytes) -> str:
    if _DER in text:
        return "binary data{place}; convert DER with: openssl x509 -inform DER"
    return _DAMAGED + "{place}" if _REMAINS.search(text) else ""


def _fault_of(label: bytes, block: bytes, context: ssl.SSLContext) -> str:
    if label.endswith(_BESIDE_CERTIFICATES):
        return ""
    if label in _CERTIFICATES:
        with suppress(ssl.SSLError):
            _load(block, context)
            return ""
        # Windows also exports PKCS #7 under the label of a certificate.
        if _PKCS7 not in block[:100]:
            return _DAMAGED + "{place}"
    elif label not in (b"PKCS7", b"CMS"):
        return f"a block {label.decode():.40}{{place}}, which is no certificate"
    return "PKCS #7{place}; convert it with: openssl pkcs7 -print_certs"


def _load(pem: bytes, context: ssl.SSLContext) -> None:
    # The argument ``cadata`` would skip a TRUSTED CERTIFICATE.
    with _anonymous_file(pem) as path:
        context.load_verify_locations(path)


def read_pem(path: str) -> bytes:
    """
    Return a PEM file in normal form.

    :raises OSError: if the file cannot be read or decoded.
    """
    with open(path, "rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"more than {FILE_BYTES_MAX} bytes")
    try:
        return normal_pem(content)
    except BadConfiguration as error:
        raise OSError(errno.EINVAL, str(error)) from None


def for_openssl(path: str) -> AbstractContextManager[str]:
    """
    Return a context that gives the path of an anonymous copy of a file, in normal form.

    :raises OSError: if the file cannot be read or decoded.
    """
    return _anonymous_file(read_pem(path))


@contextmanager
def _anonymous_file(pem: bytes) -> Iterator[str]:
    # Keep a private key off the disk.  Some builds of Python lack memfd_create.
    in_memory = hasattr(os, "memfd_create")
    with open(os.memfd_create("pem"), "wb") if in_memory else TemporaryFile() as copy:
        copy.write(pem)
        copy.seek(0)
        yield f"/dev/fd/{copy.fileno()}"
