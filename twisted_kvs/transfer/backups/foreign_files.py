"""
Recognizes files that ``kvs import`` gets in place of a backup, for error messages.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE

PREVIEW_BYTES = 4096
"""How many bytes at the start of a file are examined to recognize its format."""
EXPECTED = (
    "expected a file of kvs export, consul kv export or etcdctl get -w json. To load "
    "other data, convert it to "
    'lines like {"key": "colour", "value": "green"}, and pipe these into: kvs import -'
)

_PACKED = (
    (rb"\x1f\x8b", "gzip"),
    (rb"BZh[1-9]", "bzip2"),
    (rb"\xfd7zXZ", "xz"),
    (rb"\x28\xb5\x2f\xfd", "zstd"),
    (rb"PK\x03\x04", "zip"),
    (rb"7z\xbc\xaf", "7-Zip"),
    (rb".{257}ustar", "tar"),
)
_EXPORT = re.compile(
    rb'\{\s*"(header|count|kvs)"\s*:'
    # Consul exports an array.  Do not match an array of a backup's lines.
    rb'|\[\s*(\]\s*\Z|\{(?!\s*"type").*"(?i:flags|key)"\s*:)',
    re.DOTALL,
)
_START_REDIS = "start a Redis with it, and run: kvs import redis://HOST"
_RDB = rb"REDIS[0-9]{4}|VALKEY[0-9]{3}"
_STORE_FILES = (
    (_RDB, "an RDB file of Redis; name the file alone: kvs import FILE"),
    (
        rb"(#[^\n]*\n)?\*[0-9]+\r?\n\$",
        f"an append-only file, or commands, of Redis; {_START_REDIS}",
    ),
    (
        rb"file \S+ seq [0-9]+ type ",
        f"the manifest of the append-only files of Redis; {_START_REDIS}",
    ),
    (
        rb".{16}\xed\xda\x0c\xed",
        'a snapshot of etcd; restore it, and run: etcdctl get --prefix "" -w json | '
        "kvs import -",
    ),
)
_OTHER_FORMATS = (
    (rb"(?i:SELECT [0-9]+\s|SET \S+ )", "a list of Redis commands"),
    (rb'\{\s*"db"\s*:[^\n]*"ttl"[^\n]*"type"', "a file of redis-dump"),
    (rb"SQLite format 3\0", "an SQLite database"),
    (rb'\{\s*"result"\s*:', "an answer of a node"),
    (rb"\[", "a JSON array"),
    (rb"\{\s*?\n", "JSON that is indented over several lines"),
    (rb"<", "HTML or XML"),
    (rb".*[\x00-\x08\x0e-\x1a]", "a binary file"),
    (rb"[^{\n][^\n]*[,;\t][^\n]*\n[^\n]*[,;\t]", "a table, such as CSV"),
)


def is_export(preview: bytes) -> bool:
    """Return whether a text in UTF-8 begins like an export of Consul or etcd."""
    return bool(_EXPORT.match(preview.removeprefix(BOM_UTF8).lstrip()))


def is_rdb(preview: bytes) -> bool:
    """Return whether a file begins like a snapshot of Redis or Valkey."""
    return bool(re.match(_RDB, preview))


def describe(preview: bytes) -> str:
    """
    Return the error text for a file in a wrong format; empty if the format is unknown.

    The text follows the file's name, as in "is packed by xz; unpack it".

    :param preview: the file's first ``PREVIEW_BYTES``.
    """
    if preview.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return "is UTF-16; convert it to UTF-8: iconv -f UTF-16 -t UTF-8"
    if fault := describe_binary(preview):
        return fault
    if is_export(preview):
        return "is an export of Consul or etcd; give it alone to kvs import"
    for pattern, kind in _OTHER_FORMATS:
        if re.match(pattern, preview.removeprefix(BOM_UTF8).lstrip(), re.DOTALL):
            return f"is {kind}; {EXPECTED}"
    return ""


def describe_binary(preview: bytes) -> str:
    """Return the same for an archive, or a file of another store; else nothing."""
    for pattern, program in _PACKED:
        if re.match(pattern, preview, re.DOTALL):
            return f"is packed by {program}; unpack it"
    for pattern, words in _STORE_FILES:
        if re.match(pattern, preview, re.DOTALL):
            return f"is {words}"
    return ""
