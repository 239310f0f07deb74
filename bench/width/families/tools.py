"""The Python client and the ``kvs`` command, with their own CPU time; and a start."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

from ..jobs import (
    Job,
    Work,
    untimed,
)
from ..stores import Store

CLIENT = Path(__file__).parent.with_name("client_calls.py")
KVS = "-m", "twisted_kvs"
STARTS = 4


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use ``n`` keys.  The start of each program counts."""
    job = partial(Job, in_redis=False)

    def client(name: str, count: int, times: int = 1) -> Work:
        # -P: else the modules beside it would hide those of the checkout.
        return _program("-P", str(CLIENT), name, str(n), str(count), times=times)

    # The first run of a program compiles it.
    yield job("", "", 1, client("get", 0))
    yield job("client_batch", "Client.batch", n, client("batch", n))
    yield job("", "", 1, _program(*KVS, "get", "a/1"))
    what = "import of the client, and one get"
    yield job("client_start", what, STARTS, client("get", 1, STARTS))
    yield job("client_get", "Client.get", 2 * calls, client("get", 2 * calls))
    yield job("client_get_many", "Client.get_many", n, client("get_many", n))
    yield job("client_items", "Client.items", n, client("items", n))
    yield job("get", "kvs get", STARTS, _program(*KVS, "get", "a/1", times=STARTS))
    yield job("ls", "kvs ls", n, _program(*KVS, "ls", "--recursive"))
    yield job("export", "kvs export", n, partial(_backup, ("export", "--output")))
    yield untimed([("FLUSHDB",)])
    yield job("import", "kvs import", n, partial(_backup, ("import",)))
    yield job("start", "start after kill -9", 1, _restart)


def _program(*arguments: str, times: int = 1) -> Work:
    return lambda store: (store.python(*arguments) for _ in range(times))


def _backup(words: tuple[str, ...], store: Store) -> Iterator[object]:
    store.python(*KVS, *words, f"backup-{store.primary.address.port}")
    yield store.line.call("DBSIZE")


def _restart(store: Store) -> Iterator[object]:
    store.restart()
    yield store.line.call("GET", "a/1")
