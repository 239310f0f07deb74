"""
Read the file with the cluster's secrets (``KVS_SECRET_FILE``).

Up to release 0.3.0 every line was a secret, also a comment.  A node that signed with
such a line at its last start accepts it once more: its data directory, the causal
payloads of its clients and the members that are not updated yet depend on it.

Invariant: a comment is accepted only while the data directory records its fingerprint.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from pathlib import Path

import msgspec

from twisted_kvs.core.auth.secret_lines import ESCAPE_ADVICE, secret_lines
from twisted_kvs.core.auth.secrets import (
    DEFAULT_LINE,
    DEFAULT_SECRET,
    Secrets,
    parse_secret_file,
)
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.slots import COUNTS, SlotRange
from twisted_kvs.storage.sqlite.directory import IDENTITY_FILE, Identity
from twisted_kvs.text import decode

from .text_files import read_bytes

LINES_MAX = 100
"""How many lines of the secret file are compared with the fingerprint in the data
directory."""
_ACCEPTS_COMMENT = (
    "this node has signed with line {number}, a comment, which anyone may guess; it "
    "now signs with the first secret, and accepts that line until its next start; "
    "restart it once more when all nodes are updated"
)
_HEADING_WARNING = (
    "line {number} looks like a heading, but is a secret: anyone who guesses it can "
    "pose as a member; if it is a heading, retire it as under 'Change the secret' "
    "in the documentation"
)
_SIGNS_WITH_COMMENT = (
    "this node has signed with line {number}, which is no secret in this release, and "
    f"goes on with it; new nodes cannot use this file: {ESCAPE_ADVICE}; else see "
    "'Change the secret' in the documentation"
)


def read_secret_file(
    path: str, *, directory: str | None, warn: Callable[[str], None]
) -> tuple[bytes, ...]:
    """
    Return the secrets of a node.  The node signs with the first of them.

    :param directory: its data directory; None: it has none.
    :param warn: called with a warning if the node depends on a comment, or a secret
        looks like a heading.
    :raises BadConfiguration: if the file cannot be read, or has no secret.
    """
    content = read_bytes(path)
    old_secrets = _secrets_of_0_3_0(content)
    last_used = _find_last_used(old_secrets, Path(directory)) if directory else None
    try:
        secrets = parse_secret_file(decode(content))
    except BadConfiguration:
        if last_used is None:
            raise
        secrets = ()
    if len(secrets) > 1:
        for number, line, is_comment in secret_lines(decode(content)):
            # Only warn of a line that looks like a heading: it may be a passphrase.
            words = line.partition(" #")[0].rstrip()  # " #" has its own warning.
            if not is_comment and (" " in words or words.endswith(":")):
                warn(_HEADING_WARNING.format(number=number))
    if last_used is None or last_used in secrets:
        return secrets
    # Members that are not updated yet must know the secret that this node signs with.
    if secrets and secrets[0] in old_secrets:
        warn(_ACCEPTS_COMMENT.format(number=old_secrets[last_used]))
        return (*secrets, last_used)
    warn(_SIGNS_WITH_COMMENT.format(number=old_secrets[last_used]))
    return (last_used, *secrets)


def _secrets_of_0_3_0(content: bytes) -> dict[bytes, int]:
    """Return the secrets that release 0.3.0 found in a file, and their line numbers."""
    try:
        lines = content.decode("utf-8-sig").split("\n")[:LINES_MAX]
    except UnicodeDecodeError:
        return {}
    return {
        DEFAULT_SECRET if line == DEFAULT_LINE else line.encode(): number
        for number, line in enumerate(map(str.strip, lines), 1)
        if line
    }


def _find_last_used(secrets: dict[bytes, int], directory: Path) -> bytes | None:
    """
    Return the first secret whose fingerprint is recorded by a store in ``directory``.
    """
    stored = set()
    # Read the store of each group: a start may have ended after only some of them had
    # recorded a new secret.
    for path in chain(*map(directory.glob, (IDENTITY_FILE, f"*/*/{IDENTITY_FILE}"))):
        # Skip a damaged or unreadable store; the node reports it when it opens it.
        with suppress(OSError, msgspec.MsgspecError):
            stored.add(msgspec.json.decode(path.read_bytes(), type=Identity).secret)
    labels = [SlotRange(n, count).label for count in COUNTS for n in range(count)]
    for secret in secrets if stored else ():
        if any(Secrets([secret], label).fingerprints[0] in stored for label in labels):
            return secret
    return None
