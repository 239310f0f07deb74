"""
Reads a file with the variables of a node: ``--env-file``.

The form is what systemd's ``EnvironmentFile`` and ``docker run --env-file`` share:
lines of ``NAME=value``, empty lines and comments.  Quotes stay in the values; the
parser of each variable removes them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence

from twisted_kvs.core.auth.secret_lines import split_lines
from twisted_kvs.core.errors import BadConfiguration

from .env_values import NON_NODE_VARIABLES, suggestion, unquoted
from .text_files import read_text
from .variables import NAMES

ONCE = "give each setting once, and a list with commas"
_LINE = re.compile(r"(?:export\s+)?([A-Za-z_]\w*)\s*=\s*([^\0]*)", re.ASCII)
_NOT_UTF8 = re.compile("[\udc80-\udcff]")


def read_env_file(
    path: str, warn: Callable[[str], None] = lambda line: None
) -> dict[str, str]:
    """
    Return the variables in a file.

    :param warn: called with a warning for each line that has no effect.
    :raises BadConfiguration: if it cannot be read, or has another kind of line.  The
        message shows nothing of the file, which may have a secret.
    """
    variables = {}
    for number, line in enumerate(split_lines(read_text(path)), 1):
        if not line or line.startswith(("#", ";")):
            continue
        setting = _LINE.fullmatch(line)
        if setting is None:
            raise BadConfiguration(
                f"cannot read line {number} of {path}, expected NAME=value or a comment"
            )
        if _NOT_UTF8.search(line):
            raise BadConfiguration(
                f"line {number} of {path} is not UTF-8; save the file as UTF-8"
            )
        name = setting[1]
        is_ours = name.upper() in NAMES or name.upper().startswith("KVS_")
        if is_ours and not name.isupper():
            # Refuse a name in lower case: it would be ignored, and may be the setting
            # that protects the node.
            raise BadConfiguration(
                f"line {number} of {path} has {name}, expected {name.upper()}"
            )
        if name not in {*NAMES, *NON_NODE_VARIABLES}:
            hint = suggestion(name, NAMES)
            # Show only a likely name: a secret in Base64 looks like a name, too.
            where = f"{name} in line" if is_ours or hint else "line"
            warn(f"ignoring {where} {number} of {path}: no setting has this name{hint}")
        variables[name] = setting[2]
    if not variables:
        warn(f"{path} has no settings")
    for line in find_repeats(path):
        warn(line)
    return variables


def find_repeats(path: str) -> Iterator[str]:
    """
    Yield a warning for each setting whose value a later line replaces.

    All readers take the last line.
    """
    last: dict[str, tuple[int, str]] = {}
    for number, line in enumerate(split_lines(read_text(path)), 1):
        setting = _LINE.fullmatch(line)
        # Warn only of known names: any other name may be a secret.
        if setting and setting[1] in {*NAMES, *NON_NODE_VARIABLES, "REDIS_NODES"}:
            name, value = setting[1], unquoted(setting[2])
            earlier, old_value = last.get(name, (0, value))
            last[name] = number, value
            if old_value != value:
                yield (
                    f"ignoring {name} in line {earlier} of {path}: line {number} sets "
                    f"it again; {ONCE}"
                )


def replace_settings(text: str, names: Collection[str], lines: Sequence[str]) -> bytes:
    """Return the content of a file, with these lines in place of some variables."""
    other_lines = [
        line
        for line in split_lines(text.rstrip())
        if not ((setting := _LINE.fullmatch(line)) and setting[1] in names)
    ]
    # Keep the bytes of comments, which may be in any encoding.
    return "\n".join([*other_lines, *lines, ""]).encode(errors="surrogateescape")
