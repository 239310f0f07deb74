"""Reads the small files that an operator edits: settings and secrets."""

from __future__ import annotations

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.names import quoted
from twisted_kvs.core.settings import MIB
from twisted_kvs.text import decode

FILE_BYTES_MAX = MIB


def read_text(path: str) -> str:
    """
    Return the text of a settings or secrets file, decoded by
    ``twisted_kvs.text.decode``.

    :raises BadConfiguration: if it cannot be read, or is too large.
    """
    return decode(read_bytes(path))


def read_bytes(path: str) -> bytes:
    """
    Return the content of a small file with settings or secrets.

    :raises BadConfiguration: if the file cannot be read, or is too large.
    """
    shown = quoted(path)
    try:
        with open(path, "rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise BadConfiguration(
            f"got {shown} ({reason}), expected a readable file"
        ) from None
    if len(content) > FILE_BYTES_MAX:
        raise BadConfiguration(
            f"got {shown}, expected a file of at most {FILE_BYTES_MAX} bytes"
        )
    return content
