"""
Lets an installed Redis or Valkey read an RDB file, and serve it on a private socket.

Invariants: the file is not changed, and no other user reaches the server.  A server
that has not read the whole file, with its checksum, serves nothing.
"""

from __future__ import annotations

import gzip
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted_kvs import clock
from twisted_kvs.core.errors import BadRequest, Unanswered

from .backup_files import content_of
from .backup_output import exiting_on_signals
from .redis_connection import RedisTls, RedisUrl
from .redis_source import logged_in

PROGRAMS = "valkey-server", "redis-server"
START_S, BYTES_PER_S = 60.0, 2**20
"""A server gets this time to read the file, and a second more for so many bytes."""
_POLL_S = 0.05
_OPTIONS = (
    *("--port", "0", "--unixsocket", "socket", "--unixsocketperm", "700"),
    *("--save", "", "--appendonly", "no", "--dbfilename", "dump.rdb"),
    # A server refuses a file with a database that it lacks.
    *("--databases", "1024", "--logfile", "log"),
)
_FAULT = re.compile(
    r"^\d+:\w .*? # (.*(?:RDB|[Ss]hort read|checksum|signature|module|FATAL).*)", re.M
)


@contextmanager
def serving(path: str) -> Iterator[RedisUrl]:
    """
    Yield the address of a server with the keys of a file, which may be gzipped.

    :raises BadRequest: if no server is installed, or none reads the file.
    """
    programs = list(filter(None, map(shutil.which, PROGRAMS)))
    if not programs:
        raise BadRequest(
            f"{path} is an RDB file; to read it, install redis-server or "
            "valkey-server, or start a Redis with it and run: kvs import redis://HOST"
        )
    faults = []
    with exiting_on_signals(), TemporaryDirectory(prefix="kvs-") as directory:
        place = Path(directory)
        _put(path, place / "dump.rdb")
        url = RedisUrl(str(place / "socket"), 0, False, (), None)
        for program in programs:
            with _started(program, place) as server:
                if _has_loaded(server, url, (place / "dump.rdb").stat().st_size):
                    yield url
                    return
            faults.append(f"{Path(program).name}: {_fault(place / 'log', server)}")
    raise BadRequest(
        f"{path} is damaged, or needs a newer server or a module; nothing was imported "
        f"({'; '.join(faults)})"
    )


def _put(path: str, place: Path) -> None:
    with open(path, "rb") as file:
        is_packed = file.read(2) == gzip.compress(b"")[:2]
    if is_packed:
        with place.open("wb") as unpacked:
            unpacked.writelines(content_of(path))
    else:
        place.symlink_to(Path(path).resolve())


@contextmanager
def _started(program: str, place: Path) -> Iterator[subprocess.Popen[bytes]]:
    (place / "log").write_bytes(b"")
    quiet = subprocess.DEVNULL
    with subprocess.Popen(  # noqa: S603  # one of PROGRAMS, with fixed options
        [Path(program).absolute(), *_OPTIONS],
        cwd=place,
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


def _fault(log: Path, server: subprocess.Popen[bytes]) -> str:
    found = _FAULT.search(log.read_text("utf-8", "replace"))
    return found[1][:200] if found else f"exit status {server.returncode}"
