"""
Clean up the values of environment variables: quotes, comments, ``~`` and typos.

A shell removes quotes and comments and replaces ``~``.  ``docker run --env-file`` and
Kubernetes hand on every character, and systemd hands on all but the quotes.

Invariant: a path that exists is used as it was given.  A node's data may be at such a
path, and the node would start empty at another one.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from difflib import get_close_matches

from twisted_kvs.core.errors import BadConfiguration

_QUOTES = "[\"'\u2018-\u201f]"
_SHELL_SYNTAX = re.compile(rf"^~|^{_QUOTES}|{_QUOTES}$|(?:^|\s)#|\$[A-Za-z_{{(]")
_QUOTED_OR_COMMENTED = re.compile(rb"""(["']).*\1|(?:.*\s)?#\s.*""")
NON_NODE_VARIABLES = (
    *("KVS_CA", "KVS_NODE", "KVS_PAYLOAD_FILE", "KVS_TOKEN"),
    *("KVS_FILES", "KVS_NET", "KVS_PUBLISH"),
)
"""Environment variables of the ``kvs`` command and of ``compose.yaml``: a node ignores
them without a warning."""
_SERVICE = re.compile(r"KVS_(\w+_)?(SERVICE_(HOST|PORT)|PORT_\d+_(TCP|UDP))\w*")
"""Matches what Kubernetes sets for services whose names begin with kvs."""


def unquoted(text: str) -> str:
    """Return a value without the blanks and the quotes around it."""
    text = text.strip()
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        # Undo how ``shlex.quote`` writes a single quote between single quotes.
        return text[1:-1].replace("'\"'\"'", "'").strip()
    return text


def expanded_path(text: str) -> str:
    """Return a path without quotes, and with the home directory for ``~``."""
    return os.path.expanduser(unquoted(text))


def is_unclear_path(text: str) -> bool:
    """Whether a configured path has quotes, ``~``, a comment or a shell variable."""
    return text != expanded_path(text) or _SHELL_SYNTAX.search(text) is not None


def find_path(text: str, directory: str = "") -> str:
    """
    Return a configured path as given if it exists, else unquoted, with ``~`` expanded.

    :param directory: where relative paths begin.
    """
    return (
        text if os.path.exists(os.path.join(directory, text)) else expanded_path(text)
    )


def parse_path(text: str, directory: str = "") -> str:
    """
    Return a configured path as ``find_path`` does, but refuse leftover shell syntax.

    :raises BadConfiguration: if the path does not exist, and a comment, a variable or a
        single quote would become a part of its name.
    """
    path = find_path(text, directory)
    if _SHELL_SYNTAX.search(path) and not os.path.exists(os.path.join(directory, path)):
        raise BadConfiguration(
            f"got {text[:100]!r}, expected only a path, without comment, variables or "
            "single quotes; if they belong to its name, create it first"
        )
    return path


def is_unclear_secret(secret: bytes) -> bool:
    """
    Whether a secret seems to include quotes or a comment, which count as part of it.
    """
    return _QUOTED_OR_COMMENTED.fullmatch(secret) is not None


def find_misspelled(environ: Mapping[str, str], known: Sequence[str]) -> list[str]:
    """
    Return the environment variables that look like misspelled settings of a node.

    :param known: the names of a node's variables.
    """
    # Without KVS_ a name must match closely: other programs use DATA_DIR and the like.
    letters = set(map(_letters, known))
    candidates = {
        name
        for name in environ
        if name.upper().startswith("KVS_") or _letters(name) in letters
    }
    return sorted(
        name
        for name in candidates - {*known, *NON_NODE_VARIABLES}
        if not (_SERVICE.fullmatch(name) or environ[name].startswith("tcp://"))
    )


def _letters(name: str) -> str:
    """Return a name's sorted letters, to compare names despite case and word order."""
    return "".join(sorted(name.upper())).strip("_")


def suggestion(name: str, known: Sequence[str]) -> str:
    """
    Return "; did you mean NAME?" for a misspelled setting; empty if none is close.
    """
    bare = {one.removeprefix("KVS_"): one for one in known}
    close = get_close_matches(name.upper().removeprefix("KVS_"), bare, 1, cutoff=0.75)
    return f"; did you mean {bare[close[0]]}?" if close else ""
