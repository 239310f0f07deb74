"""
Fit the limit of client connections to the limit of open files (``RLIMIT_NOFILE``).

Invariant: client connections leave enough file descriptors for peers, for connections
that are accepted only to be refused, for the store and for the log.
"""

from __future__ import annotations

import resource
from collections.abc import Callable
from dataclasses import replace

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.settings import Settings

RESERVED = 512
"""How many file descriptors client connections may not use.  With a low limit, half of
the descriptors are reserved instead.  They are for 128 connections beyond the clients'
limit, for connections from and to peers, and for the store: at most 16 for each
snapshot and commit."""

Limits = tuple[int, int]
"""The limits of open files: the soft limit, which is in force, and the hard limit, to
which the soft limit can be raised."""


def _read() -> Limits:
    return resource.getrlimit(resource.RLIMIT_NOFILE)


def _write(limits: Limits) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def fit_connections(
    settings: Settings,
    *,
    read: Callable[[], Limits] = _read,
    write: Callable[[Limits], None] = _write,
) -> Settings:
    """
    Raise the soft limit of open files as needed, and fit ``connections_max`` to it.

    :returns: the settings; with fewer connections if the limit is too low for the
        default number.
    :raises BadConfiguration: if the limit is too low for a number that the operator
        chose.
    """
    soft, hard = read()
    needed = settings.connections_max + RESERVED
    if soft != resource.RLIM_INFINITY and soft < needed:
        soft = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
        write((soft, hard))
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return settings
    capacity = soft - min(RESERVED, soft // 2)
    if settings.connections_max != settings.memory.connections:
        raise BadConfiguration(
            f"KVS_CONNECTIONS_MAX (--connections-max): got {settings.connections_max}, "
            f"expected at most {capacity}, since the process may open only {soft} "
            "files; raise that limit with ulimit -n"
        )
    return replace(settings, connections_max=max(1, capacity))
