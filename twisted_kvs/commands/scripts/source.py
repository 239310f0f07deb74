"""The source of a Lua script or library: its SHA-1 hash, and its shebang line."""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

from twisted_kvs.commands.args import quoted
from twisted_kvs.commands.replies import RedisError
from twisted_kvs.core.formats.functions import FLAGS

SOURCE_BYTES_MAX = 2**20
_FIRST_LINE_BYTES_MAX = 1024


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
        if flag and quoted(flag) not in FLAGS:
            raise RedisError(f"ERR Unexpected flag in script shebang: {quoted(flag)}")
    return Script(source[end:], b"no-writes" not in flags)


def library_name(source: bytes) -> bytes:
    """Return the name in a library's first line, ``#!lua name=NAME``, or raise."""
    if len(source) > SOURCE_BYTES_MAX:
        raise RedisError(f"ERR the limit for a library is {SOURCE_BYTES_MAX} bytes")
    if not source.startswith(b"#!"):
        raise RedisError("ERR Missing library metadata")
    if (end := source.find(b"\n", 0, _FIRST_LINE_BYTES_MAX)) < 0:
        raise RedisError("ERR Invalid library metadata")
    engine, *options = re.sub(rb"""(["'])(\S*)\1""", rb"\2", source[:end]).split()
    for option in options:
        if not option.lower().startswith(b"name="):
            raise RedisError(f"ERR Invalid metadata value given: {quoted(option)}")
    if not options:
        raise RedisError("ERR Library name was not given")
    if options[1:]:
        raise RedisError(
            "ERR Invalid metadata value, name argument was given multiple times"
        )
    if not re.fullmatch(rb"\w+", name := options[0].partition(b"=")[2]):
        raise RedisError(
            "ERR Library names can only contain letters, numbers, or underscores(_) "
            "and must be at least one character long"
        )
    if engine.lower() != b"#!lua":
        raise RedisError(f"ERR Engine '{quoted(engine[2:])}' not found")
    return name


def library_code(source: bytes) -> bytes:
    """Return a library's code with its first line emptied, to keep the line numbers."""
    return source[source.find(b"\n") :]
