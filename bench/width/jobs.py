"""What a job is, and the parts that the families make theirs of."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, TypeVar

from ..wire import Command, encode
from .stores import Store

_T = TypeVar("_T")

VALUE = "v" * 100
BATCH, PIPELINE = 500, 100

Work = Callable[[Store], Iterator[object]]
"""Yields the replies.  After each one, another store may have its turn."""


@dataclass(frozen=True, slots=True)
class Job:
    """
    One row of the width.  It finds the store as the jobs before it have left it.

    ``Job("get", "GET, piped", 2, piped([("GET", "a"), ("GET", "b")]))``
    """

    name: str
    """Stable, and unique in its family.  Empty: the job has no row."""
    what: str
    items: int
    """The CPU time is divided by this number of commands, keys or elements."""
    work: Work
    _: KW_ONLY
    same: Callable[[list[Any]], object] = list
    """Returns the part of the replies that must be equal at all stores."""
    in_redis: bool = True
    """Whether Redis 7.0 can do it."""
    until_reply: bool = False
    """Whether a second row has the CPU time until the last reply."""


def untimed(commands: Iterable[Command]) -> Job:
    """Return a job that prepares the next one, or checks the last one."""
    return Job("", "", 1, piped(commands))


def piped(commands: Iterable[Command], depth: int = PIPELINE) -> Work:
    """Send commands in pipelines."""
    pipelines = [(encode(some), len(some)) for some in cut(commands, depth)]

    def work(store: Store) -> Iterator[object]:
        for request, count in pipelines:
            store.line.send(request)
            # Read all before the first yield, so that no reply is under way.
            yield from [store.line.read_reply() for _ in range(count)]

    return work


def singly(commands: Iterable[Command]) -> Work:
    """Send each command when the last one has its reply."""
    return piped(commands, 1)


def scans(head: str, times: int) -> Work:
    """Follow a cursor to its end, several times."""

    def work(store: Store) -> Iterator[object]:
        for _ in range(times):
            cursor, found = b"", set[bytes]()
            while cursor != b"0":
                words = *head.split(), cursor.decode() or 0, "COUNT", BATCH
                cursor, page = store.line.call(*words)
                found.update(page)
            yield sorted(found)

    return work


def batches(
    head: str, count: int, words: Callable[[int], Command], size: int = BATCH
) -> list[Command]:
    """Return commands that begin with ``head``, and have the words of many items."""
    return [
        (*head.split(), *(word for number in some for word in words(number)))
        for some in cut(range(count), size)
    ]


def strings(prefix: str, count: int) -> list[Command]:
    """Return the commands that write so many keys."""
    return batches("MSET", count, lambda i: (f"{prefix}{i}", VALUE))


def scatter(number: int, n: int) -> int:
    """Permute the numbers below ``n``, so that neighbours are far apart."""
    return number * 7919 % n


def scattered(count: int, n: int) -> list[int]:
    """Return so many numbers below ``n``; they repeat only after ``n``."""
    return [scatter(number, n) for number in range(count)]


def unordered(replies: list[Any]) -> object:
    """Ignore the order within each reply."""
    return [sorted(reply) for reply in replies]


def lengths(replies: list[Any]) -> object:
    """Ignore all but the length of each reply."""
    return [len(reply) for reply in replies]


def cut(items: Iterable[_T], size: int) -> list[Sequence[_T]]:
    """Return the items in parts of that size; the last one may be shorter."""
    listed = list(items)
    return [listed[at : at + size] for at in range(0, len(listed), size)]
