"""
The lines of a file with secrets: the auth file, and the cluster's secret file.

Invariant: a comment is no secret.  It can be guessed, or is a secret that was revoked.
"""

from __future__ import annotations

import re
from typing import NamedTuple

_COMMENT = re.compile(
    r"""
    [#;] .*
    # One of 4096 secrets in Base64 begins with two slashes.
    | (?! (?: [A-Za-z0-9+/=]{4} )+ $ ) // .*
    | [-=*_~+./ ]{3,}
    """,
    re.VERBOSE,
)
ESCAPE_ADVICE = "if a secret begins as a comment does, write a backslash before it"


class SecretLine(NamedTuple):
    """A line that is not blank."""

    number: int
    """In the file, from 1."""
    text: str
    """Without blanks around it, and without the backslash that escapes a comment."""
    is_comment: bool


def split_lines(text: str) -> list[str]:
    """Return the lines of a file of any system, without blanks around them."""
    # Files that were joined have a byte order mark where each of them began.
    return [line.lstrip("\ufeff").strip() for line in re.split(r"\r\n?|\n", text)]


def secret_lines(text: str) -> list[SecretLine]:
    """Return the secrets and the comments of a file, in its order."""
    found = []
    for number, line in enumerate(split_lines(text), 1):
        if line.startswith("\\") and _COMMENT.fullmatch(line[1:]):
            found.append(SecretLine(number, line[1:], is_comment=False))
        elif line:
            found.append(SecretLine(number, line, bool(_COMMENT.fullmatch(line))))
    return found
