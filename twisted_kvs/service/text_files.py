"""Reads the small files that an operator edits: settings, secrets and certificates."""

from __future__ import annotations

import codecs

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.settings import MIB

FILE_BYTES_MAX = MIB
_MARKS = {
    # Its mark begins with that of UTF-16.
    "utf-32": (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE),
    "utf-16": (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE),
}


def read_text(path: str) -> str:
    """
    Return the text in a file, as ``decode`` does.

    :raises BadConfiguration: if it cannot be read, or is too large.
    """
    return decode(read_bytes(path))


def read_bytes(path: str) -> bytes:
    """:raises BadConfiguration: if the file cannot be read, or is too large."""
    shown = repr(path if len(path) <= 100 else path[:100] + "...")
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


def decode(content: bytes) -> str:
    """
    Return the text of a file in UTF-8, UTF-16 or UTF-32, without a byte order mark.

    Bytes that are not UTF-8 become surrogates, as in ``os.environ``.  So a comment may
    be in any encoding; the caller refuses them in other lines.

    :raises BadConfiguration: if a file in UTF-16 or UTF-32 is damaged.
    """
    encoding = _encoding(content)
    if encoding is None:
        return content.decode("utf-8-sig", "surrogateescape")
    try:
        return content.decode(encoding)
    except UnicodeDecodeError:
        # This is what a shell leaves that appends a line to such a file.
        raise BadConfiguration(
            f"got a file that is only in part {encoding.upper()}; save it as UTF-8"
        ) from None


def _encoding(content: bytes) -> str | None:
    for encoding, marks in _MARKS.items():
        if content.startswith(marks):
            return encoding
    # These files are mostly ASCII, so every other byte of UTF-16 is zero.
    for encoding, high in (("utf-16-le", content[1::2]), ("utf-16-be", content[::2])):
        if 2 * high.count(0) > len(high) > 1:
            return encoding
    return None
