"""The source of a Lua script: its SHA-1 hash, and the flags in its shebang line."""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from twisted_kvs.commands.args import quoted
from twisted_kvs.commands.replies import RedisError

SOURCE_BYTES_MAX = 2**20
_FIRST_LINE_BYTES_MAX = 1024
_FLAGS = b"no-writes allow-oom allow-stale no-cluster allow-cross-slot-keys".split()


class Script(NamedTuple):
    """A parsed Lua script: its code without the shebang, and whether it may write."""

    code: bytes
    may_write: bool = True


def script_hash(source: bytes) -> bytes:
    """Return the SHA-1 hash of a script in hex, by which EVALSHA names it."""
    return hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()


def parse_script(source: bytes) -> Script:
    """
    Parse the source of a Lua script, with an optional ``#!lua`` shebang line.

    :raises RedisError: if it is too long, or its shebang is wrong.
    """
    if len(source) > SOURCE_BYTES_MAX:
        raise RedisError(f"ERR the limit for a script is {SOURCE_BYTES_MAX} bytes")
    if not source.startswith(b"#!"):
        return Script(source)
    end = source.find(b"\n", 0, _FIRST_LINE_BYTES_MAX)
    if end < 0:
        raise RedisError("ERR Invalid script shebang")
    language, *options = source[:end].split()
    if language != b"#!lua":
        raise RedisError(f"ERR Unexpected engine in script shebang: {quoted(language)}")
    flags = []
    for option in options:
        if not option.startswith(b"flags="):
            raise RedisError(f"ERR Unknown lua shebang option: {quoted(option)}")
        flags += option.removeprefix(b"flags=").split(b",")
    for flag in flags:
        if flag and flag not in _FLAGS:
            raise RedisError(f"ERR Unexpected flag in script shebang: {quoted(flag)}")
    return Script(source[end:], b"no-writes" not in flags)
