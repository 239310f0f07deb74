"""
Reads a file with the variables of a node: ``--env-file``.

The form is what systemd's ``EnvironmentFile`` and ``docker run --env-file`` share:
lines of ``NAME=value``, empty lines and comments.  Quotes stay in the values; the
parser of each variable removes them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable

from twisted_kvs.core.auth.secret_lines import split_lines
from twisted_kvs.core.errors import BadConfiguration

from .env_values import OF_OTHERS, find_path, suggestion
from .text_files import read_text
from .variables import NAMES, PATHS

_LINE = re.compile(r"(?:export\s+)?([A-Za-z_]\w*)\s*=\s*([^\0]*)", re.ASCII)
_NOT_UTF8 = re.compile("[\udc80-\udcff]")


def read_env_file(
    path: str, warn: Callable[[str], None] = lambda line: None
) -> dict[str, str]:
    """
    Return the variables in a file; a relative path in it counts from its directory.

    :param warn: gets a line for the log for each name that a node does not know.
    :raises BadConfiguration: if it cannot be read, or has another kind of line.  The
        message shows nothing of the file, which may have a secret.
    """
    found = {}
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
            # The misspelled name would be ignored, and may be the setting that protects
            # the node.
            raise BadConfiguration(
                f"line {number} of {path} has {name}, expected {name.upper()}"
            )
        if name not in {*NAMES, *OF_OTHERS}:
            meant = suggestion(name, NAMES)
            # A line with a secret in Base64 looks like a name, too.
            what = f"{name} in line" if is_ours or meant else "line"
            warn(f"ignoring {what} {number} of {path}: no setting has this name{meant}")
        found[name] = setting[2]
    if not found:
        warn(f"{path} has no settings")
    directory = os.path.dirname(os.path.abspath(path))
    for name in found.keys() & {variable.name for variable in PATHS}:
        # An empty value has a meaning of its own, or is an error.
        if given := find_path(found[name], directory):
            found[name] = os.path.join(directory, given)
    return found
