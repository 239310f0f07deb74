"""
Decide whether a node starts without its auth file, so that clients need no token.

This is for the upgrade of clusters that are older than access tokens.

Invariant: a cluster that has had an auth file never turns authentication off by itself.
A node starts without authentication only if two conditions hold.  First, it has run
without authentication before, or another member does so now.  Second, no member that
answers asks for a token.  So an empty data directory alone never turns authentication
off.

Limit: a node can miss that the cluster has had the file, if it was down or ran an
earlier release all that time.  If it then reaches no member that still has the file, it
starts without authentication by mistake.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from twisted_kvs.core.causality import Name
from twisted_kvs.core.names import split_name
from twisted_kvs.storage.faults import sync_directory

from .configuration.options import Configuration

FORMAT_WITHOUT_TOKENS = 2
"""Format of the stores of the last release that had no access tokens."""
OPEN_FILE = "kvs.open"
"""A marker file in the data directory of a node that runs without authentication, until
it has an auth file.  Earlier releases ignore it."""
PATH = "/kv-store/get_node_details"
"""The route that tests whether a member requires access tokens: it needs any valid
token, and all releases have it."""
ANSWER_S = 1.0

_OK, _UNAUTHORIZED = 200, 401


def may_start_open(configuration: Configuration) -> bool:
    """Whether the auth file is missing, and ``KVS_OPEN_UNTIL_AUTH`` allows that."""
    path = configuration.auth_file
    return configuration.open_until_auth and path is not None and _is_missing(path)


def starts_open(
    configuration: Configuration,
    *,
    store_format: int | None,
    ask: Callable[[Name], int | None],
) -> bool:
    """
    Return whether clients need no token because the auth file is missing.

    :param store_format: the format of the node's store; None: there is none yet.
    :param ask: returns the status with which a member answers a client without a token;
        None: it does not answer.
    """
    if not may_start_open(configuration):
        return False
    directory = configuration.directory
    was_open = store_format == FORMAT_WITHOUT_TOKENS or (
        directory is not None and Path(directory, OPEN_FILE).exists()
    )
    others = {*configuration.first_view, *configuration.join} - {configuration.me}
    statuses = {ask(name) for name in sorted(others)}
    return _UNAUTHORIZED not in statuses and (was_open or _OK in statuses)


def remember(directory: str | None, is_open: bool) -> None:
    """Record in the data directory, if any, whether the node runs without tokens."""
    path = Path(directory or "", OPEN_FILE)
    if directory is not None and path.exists() != is_open:
        if is_open:
            path.touch()
        else:
            path.unlink()
        sync_directory(path.parent)


def ask_without_token(name: Name, *, context: ssl.SSLContext | None) -> int | None:
    """
    Return the status with which a node answers a client without a token.

    It blocks for up to ``ANSWER_S`` for the connection, and again for the answer.

    :param context: for TLS; None: plain text.
    :returns: None if the node does not answer.
    """
    host, port = split_name(name)
    connection = HTTPConnection(host, port, timeout=ANSWER_S)
    if context is not None:
        connection = HTTPSConnection(host, port, timeout=ANSWER_S, context=context)
    try:
        with closing(connection):
            connection.request("GET", PATH)
            return connection.getresponse().status
    except (OSError, HTTPException):
        return None


def _is_missing(path: str) -> bool:
    """
    Whether a file is absent from its directory.

    A missing directory gives False: then a whole volume is missing.
    """
    directory, name = os.path.split(path)
    try:
        return name not in os.listdir(directory)
    except OSError:
        return False
