"""
Lets an installed Redis or Valkey read an RDB file, and serve it on a private socket.

Invariants: the file is not changed, and no other user reaches the server.  A server
that has not read the whole file, with its checksum, serves nothing.  A snapshot that
is known to lack the later writes of an append-only file is refused.
"""

from __future__ import annotations

import glob
import gzip
import mmap
import re
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.runtime import clock
from twisted_kvs.transfer.backups.files import content_of
from twisted_kvs.transfer.backups.foreign_files import PREVIEW_BYTES
from twisted_kvs.transfer.backups.output import exiting_on_signals
from twisted_kvs.transfer.redis_connection import RedisTls, RedisUrl

from .source import logged_in

PROGRAMS = "valkey-server", "redis-server"
START_S, BYTES_PER_S = 60.0, 2**20
"""A server gets ``START_S`` to read the file, plus a second per ``BYTES_PER_S``."""
_POLL_S = 0.05
_OPTIONS = (
    *("--port", "0", "--unixsocket", "socket", "--unixsocketperm", "700"),
    *("--save", "", "--appendonly", "no", "--dbfilename", "dump.rdb"),
    # Allow many databases: a server refuses a file with a database that it lacks.
    *("--databases", "1024", "--logfile", "log"),
)
_RELAXED = "--rdb-version-check", "relaxed"
"""With this option Valkey reads an unknown format, and fails only at a type that it
lacks."""
_AOF_BASE = b"\xfa\x08aof-base\xc0\x01"
"""The field by which a snapshot says that append-only files continue it."""
_END_AND_COMMAND = re.compile(rb"\xff.{8}(#TS:\d+\r\n)?\*\d+\r\n\$", re.DOTALL)
"""Matches the end of a snapshot (0xff and a checksum) if a command follows it."""
_FAULT = re.compile(
    r"^\d+:\w .*? # (.*(?:RDB|[Ss]hort read|checksum|signature|module|FATAL).*)", re.M
)


@contextmanager
def serve_rdb_file(path: str, flaws: list[str]) -> Iterator[RedisUrl]:
    """
    Yield the address of a server with the keys of a file, which may be gzipped.

    :param flaws: gets a sentence if the file may lack later writes.
    :raises BadRequest: if no server is installed, none reads the file, or an
        append-only file has later writes.
    """
    programs = list(filter(None, map(shutil.which, PROGRAMS)))
    if not programs:
        raise BadRequest(
            f"{path} is an RDB file; to read it, install redis-server or "
            "valkey-server, or start a Redis with it and run: kvs import redis://HOST"
        )
    faults: dict[str, str] = {}
    with exiting_on_signals(), TemporaryDirectory(prefix="kvs-") as directory:
        folder = Path(directory)
        _copy_or_link(path, folder / "dump.rdb")
        url = RedisUrl(str(folder / "socket"), 0, False, (), None)
        _check_later_writes(Path(path), folder / "dump.rdb", flaws)
        for options, program in product([(), _RELAXED], programs):
            name = Path(program).name
            if options and "format version" not in faults[name]:
                continue
            with _running_server(program, folder, options) as server:
                if _has_loaded(server, url, (folder / "dump.rdb").stat().st_size):
                    yield url
                    return
            # Keep the earlier fault: a server that lacks an option logs nothing.
            fallback = faults.get(name, f"exit status {server.returncode}")
            faults[name] = _fault(folder / "log") or fallback
    raise BadRequest(
        f"{path} is damaged, or needs a newer server or a module; nothing was imported "
        f"({'; '.join(map(': '.join, faults.items()))})"
    )


def _check_later_writes(path: Path, dump: Path, flaws: list[str]) -> None:
    """Refuse a snapshot that an append-only file continues, in it or beside it."""
    with (
        dump.open("rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
    ):
        is_base = _AOF_BASE in content[:PREVIEW_BYTES]
        # Check the end of the file first: a value may also match _END_AND_COMMAND.
        is_snapshot = content[-9:-8] == b"\xff" and content[-2:] != b"\r\n"
        has_more = not is_snapshot and bool(_END_AND_COMMAND.search(content))
    match = re.match(r"(.+)\.[0-9]+\.base\.rdb", path.name)
    logs = [*path.parent.glob(f"{glob.escape(match[1])}.*.incr.aof*")] if match else []
    # Do not replay the commands: a file could run any command, such as CONFIG SET.
    if has_more or any(one.stat().st_size for one in logs):
        where = "its commands" if has_more else "the *.incr.aof beside it"
        raise BadRequest(
            f"{path} is an append-only file of Redis, whose snapshot lacks the later "
            f"writes in {where}; start a Redis with it and --appendonly yes, and run: "
            "kvs import redis://HOST"
        )
    if not logs and (match or is_base):
        flaws.append(
            f"{path} is only the base of an append-only file, and lacks the later "
            "writes in its *.incr.aof"
        )


def _copy_or_link(path: str, target: Path) -> None:
    with open(path, "rb") as file:
        is_packed = file.read(2) == gzip.compress(b"")[:2]
    if is_packed:
        with target.open("wb") as unpacked:
            unpacked.writelines(content_of(path))
    else:
        target.symlink_to(Path(path).resolve())


@contextmanager
def _running_server(
    program: str, folder: Path, options: Sequence[str]
) -> Iterator[subprocess.Popen[bytes]]:
    (folder / "log").write_bytes(b"")
    quiet = subprocess.DEVNULL
    with subprocess.Popen(  # noqa: S603  # one of PROGRAMS, with fixed options
        [Path(program).absolute(), *_OPTIONS, *options],
        cwd=folder,
        stdin=quiet,
        stdout=quiet,
        stderr=quiet,
    ) as server:
        try:
            yield server
        finally:
            server.kill()


def _has_loaded(server: subprocess.Popen[bytes], url: RedisUrl, size: int) -> bool:
    """Wait until a server has read its file, or has ended."""
    limit_s = START_S + size / BYTES_PER_S
    until = clock.seconds() + limit_s
    while server.poll() is None:
        with suppress(Unanswered), logged_in(url, RedisTls()):
            return True
        if clock.seconds() > until:
            raise Unanswered(f"the server has not read the RDB file in {limit_s:.0f} s")
        time.sleep(_POLL_S)
    return False


def _fault(log: Path) -> str:
    match = _FAULT.search(log.read_text("utf-8", "replace"))
    return match[1][:200] if match else ""
