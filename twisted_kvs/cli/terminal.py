"""
Prints untrusted text, such as keys and values, without letting it control a terminal.

Invariant: a terminal shows control characters as escapes; a pipe or a file gets the
exact bytes.
"""

from __future__ import annotations

import os
import re
import shlex
import stat
import sys
from typing import BinaryIO, TextIO

import click

_CONTROL = re.compile(
    # All control characters but tabs and line ends.  A lone carriage return would
    # overwrite its line.
    r"(?!\r\n)[\x00-\x08\x0b-\x1f\x7f-\x9f"
    # Unicode's bidirectional controls, which reorder the text that follows.
    r"\u202a-\u202e\u2066-\u2069]"
)


def echo(output: str | bytes, *, nl: bool = True, err: bool = False) -> None:
    """Print to standard output or error; on a terminal, escape control characters."""
    stream = sys.stderr if err else sys.stdout
    if is_terminal(stream):
        click.echo(_escape_controls(output, stream.encoding), nl=nl, err=err)
        return
    # Print bytes, because click removes colour codes from a text.
    if isinstance(output, str):
        output = output.encode(errors="backslashreplace")
    click.echo(output, nl=nl, err=err)


def warn(message: str) -> None:
    """Print a warning or a note on standard error, after the name of the program."""
    echo(f"kvs: {message}", err=True)


def protect_output(content: str) -> None:
    """
    If standard output is a file, let only its owner read it.

    :param content: what the file has, for the warning if that fails.
    """
    try:
        descriptor = sys.stdout.fileno()
        mode = os.fstat(descriptor).st_mode
    except (AttributeError, OSError):  # It is closed, or no file of the system.
        return
    if stat.S_ISREG(mode) and mode & 0o077:
        try:
            os.fchmod(descriptor, mode & 0o700)
        except OSError as error:
            warn(f"other users may read the file, which has {content}: {error}")


def standard_input() -> BinaryIO:
    """Return standard input; raise a usage error if it is closed."""
    if sys.stdin is None:
        raise click.UsageError("- stands for standard input, which is closed")
    return sys.stdin.buffer


def error_message(message: str) -> str:
    """Return a message that click can safely print to standard error."""
    if is_terminal(sys.stderr):
        return _escape_controls(message, sys.stderr.encoding)
    return message


def own_command() -> str:
    """Return the shell word that starts ``kvs``, for commands that it suggests."""
    typed = sys.argv[0]
    return shlex.quote(typed) if os.path.basename(typed) == "kvs" else "kvs"


def is_terminal(stream: TextIO | None) -> bool:
    """Whether a standard stream is a terminal; False if it is closed."""
    # None if the process was started with this stream closed.
    return stream is not None and stream.isatty()


def _escape_controls(output: str | bytes, encoding: str) -> str:
    if isinstance(output, bytes):
        output = output.decode(errors="backslashreplace")
    # Escape as JSON does, so that JSON stays valid.
    output = _CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", output)
    return output.encode(encoding, "backslashreplace").decode(encoding)
