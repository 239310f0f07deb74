"""
Reads PEM files as people save them: in UTF-16, indented, or with other line ends.

OpenSSL finds no block in such a file.  So every reader gets the normal form, also of a
file that would do as it is.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryFile

from .core.errors import BadConfiguration
from .text import decode

FILE_BYTES_MAX = 16 * 2**20
"""Limit for a file; all public CAs together take less than a fiftieth of it."""
_LINE_END = re.compile(r"[\r\n\ufeff]")
"""``cat`` leaves a byte order mark where it has joined two files."""
_BOUNDARY = re.compile(r"(-----(?:BEGIN|END) [A-Z0-9 ]+-----)")
_CERTIFICATE = re.compile(
    rb"^-----BEGIN CERTIFICATE-----$.+?^-----END CERTIFICATE-----$",
    re.DOTALL | re.MULTILINE,
)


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


def certificates_in(content: bytes) -> list[bytes]:
    """Return each certificate of a PEM file, for a library that loads one at a time."""
    return _CERTIFICATE.findall(normal_pem(content))


@contextmanager
def for_openssl(path: str) -> Iterator[str]:
    """
    Yield the path of an anonymous copy of a PEM file, in normal form.

    :raises OSError: if the file cannot be read or decoded.
    """
    with open(path, "rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"more than {FILE_BYTES_MAX} bytes")
    try:
        pem = normal_pem(content)
    except BadConfiguration as error:
        raise OSError(errno.EINVAL, str(error)) from None
    # Keep a private key off the disk.  Some builds of Python lack memfd_create.
    in_memory = hasattr(os, "memfd_create")
    with open(os.memfd_create("pem"), "wb") if in_memory else TemporaryFile() as copy:
        copy.write(pem)
        copy.seek(0)
        yield f"/dev/fd/{copy.fileno()}"
