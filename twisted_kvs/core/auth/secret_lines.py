"""
The lines of a file with secrets: the auth file, and the cluster's secret file.

Invariant: a comment never counts as a secret.  A comment can be guessed, or is a secret
that was revoked.
"""

from __future__ import annotations

import re
from typing import NamedTuple

_COMMENT = re.compile(
    r"""
    [#;] .*
    # One of 4096 secrets in Base64 begins with two slashes.
    | (?! (?: [A-Za-z0-9+/=]{4} )+ $ ) // .*
    # Ruled lines, with or without a heading; also of dashes and box characters.
    | [-=*_~+./ ]{3,}
    | (?P<rule> [-=*_~+] ) (?P=rule){2} .* (?P=rule){3}
    | [-=*]{2,} \s .*
    | [\u2013-\u2015\u2500-\u259f]{2} .*
    | /\* .* \*/
    | <!-- .* -->
    | \[ [-A-Za-z_ ]+ \]
    """,
    re.VERBOSE,
)
ESCAPE_ADVICE = "if a secret begins as a comment does, write a backslash before it"


class SecretLine(NamedTuple):
    """A non-blank line of a file with secrets: a secret or a comment."""

    number: int
    """The line number in the file, from 1."""
    text: str
    """The line without surrounding blanks, and without the backslash that escapes a
    secret which looks like a comment."""
    is_comment: bool


def split_lines(text: str) -> list[str]:
    """Split a file at Unix, Windows or old Mac line ends, and strip each line."""
    # Strip byte order marks from every line: concatenated files have several.
    return [line.lstrip("\ufeff").strip() for line in re.split(r"\r\n?|\n", text)]


def secret_lines(text: str) -> list[SecretLine]:
    """Return the secrets and the comments of a file, in its order."""
    lines = []
    for number, line in enumerate(split_lines(text), 1):
        if line.startswith("\\") and _COMMENT.fullmatch(line[1:]):
            lines.append(SecretLine(number, line[1:], is_comment=False))
        elif line:
            lines.append(SecretLine(number, line, bool(_COMMENT.fullmatch(line))))
    return lines
