"""
The options, client and errors shared by all ``kvs`` commands that contact a cluster.

Invariant: an error is one line on standard error, which names the next step, and an
exit status that is not 0.  Standard output holds only the requested result.

Commands must start fast, so a command imports slow modules only when it runs.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any, Protocol, TypeVar

import click

from twisted_kvs.client import Client, NoNodeReached
from twisted_kvs.client.connections.nodes import NODES_DEFAULT
from twisted_kvs.client.connections.pool import (
    NO_CA,
    NO_TLS,
    OTHER_NAME,
    OUT_OF_DATE,
    UNTRUSTED,
)
from twisted_kvs.core.errors import (
    BadConfiguration,
    BadPayload,
    BadRequest,
    ConditionFailed,
    KVSError,
    TooLarge,
    Unauthorized,
)
from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.service.configuration.env_values import find_path, unquoted

from .exact_json import parse_number
from .names import unescape

PAYLOAD_FILE_BYTES_MAX = 2**20
"""How much of a ``--payload`` file is read; a causal payload has at most 64 KiB."""
_NAME_CA = "name the ca.crt of this cluster with --ca or KVS_CA"
_TLS_ADVICE = {
    UNTRUSTED: _NAME_CA,
    NO_CA: _NAME_CA,
    "this port requires TLS": _NAME_CA,
    OTHER_NAME: "ask the node by a name in its certificate, or make a new certificate",
    OUT_OF_DATE: "check the clock, or give the node a new certificate",
    NO_TLS: "ask it without --ca, KVS_CA and https://",
}
"""
Advice for TLS errors, by a part of the error's message.  The message lists a cause for
each node that was asked.
"""


_Command = TypeVar("_Command", bound=Callable[..., Any])


def flag(name: str, text: str, parameter: str = "") -> Callable[[_Command], _Command]:
    """Return a click option without a value; ``text`` is its help."""
    return click.option(*filter(None, (name, parameter)), is_flag=True, help=text)


class NoValue(click.ClickException):
    """Exit status 1 of ``kvs``: the key has no value."""

    exit_code = 1


class BadInput(click.ClickException):
    """Exit status 2 of ``kvs``: the arguments, or the data to send, are invalid."""

    exit_code = 2


class Failed(click.ClickException):
    """Exit status 3 of ``kvs``: no node answers, or the request has failed."""

    exit_code = 3


class Refused(click.ClickException):
    """Exit status 4 of ``kvs``: the condition of a write does not hold."""

    exit_code = 4


class Incomplete(click.ClickException):
    """Exit status 5 of ``kvs``: the result is incomplete, or may be."""

    exit_code = 5


class GivenPath(click.Path):
    """
    A click path that drops quotes around the path, as nodes do for their settings.
    """

    def convert(
        self,
        value: str | os.PathLike[str],
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> str | bytes | os.PathLike[str]:
        return super().convert(find_path(os.fspath(value)), param, ctx)


class Connect(Protocol):
    """A factory for the client of a ``kvs`` command; tests pass their own."""

    def __call__(
        self,
        nodes: str,
        *,
        ca: str | None,
        payload: str,
        parse_number: Callable[[str], float],
        raise_unknown: bool,
        db: int | None,
    ) -> Client:
        """Return a client for ``nodes`` that continues the session of ``payload``."""


@contextmanager
def one_line_errors(
    advice_for: Callable[[Exception], str] | None = None,
) -> Iterator[None]:
    """
    Turn a store or OS error into a one-line message and an exit status of ``kvs``.

    :param advice_for: returns what to add to the message; empty for nothing.
    """
    try:
        yield
    except BrokenPipeError:
        # Let click exit silently, as other tools do: the reader of the pipe has gone.
        raise
    except (KVSError, OSError) as error:
        kind: type[click.ClickException] = Failed
        if isinstance(error, ConditionFailed):
            kind = Refused
        elif isinstance(error, BadRequest | TooLarge | BadConfiguration):
            kind = BadInput
        hint = advice_for(error) if advice_for else ""
        message = f"{error}; {hint}" if hint else str(error)
        raise kind(" ".join(message.split())) from None


STALE = "perhaps not the newest: the node lags"


def check_not_stale(client: Client) -> None:
    """Raise ``Incomplete`` if a read of the command may have missed writes."""
    if client.stale:
        raise Incomplete(f"{STALE}; see kvs status")


db_option = click.option(
    "--db",
    type=click.IntRange(0, DATABASES - 1),
    metavar="N",
    help="A database of Redis clients, 0 to 15.  With it, a name may be any bytes: "
    "\\xHH stands for one.",
)
"""
The option ``--db``, for a command that is decorated with ``with_client``.  If it is
given, escapes for bytes are decoded in the arguments ``key``, ``prefix`` and
``command``.
"""


def with_client(command: Callable[..., None]) -> Callable[..., None]:
    """
    Decorate a ``kvs`` command with ``--node``, ``--ca``, ``--payload`` and ``--json``.

    The command is called with a client and ``as_json``, besides its own parameters.
    """

    @click.option(
        "--node",
        "nodes",
        envvar="KVS_NODE",
        metavar="HOST:PORT",
        default=NODES_DEFAULT,
        show_default="127.0.0.1:8080, else the demo's",
        show_envvar=True,
        help="The node to ask, or several with commas between: the first that answers. "
        "Over TLS: https://HOST:PORT.",
    )
    @click.option(
        "--ca",
        envvar="KVS_CA",
        metavar="FILE",
        type=GivenPath(exists=True, dir_okay=False),
        show_envvar=True,
        help="Certificates to trust instead of the system's; turns TLS on.",
    )
    @click.option(
        "--payload",
        "payload_file",
        envvar="KVS_PAYLOAD_FILE",
        metavar="FILE",
        type=GivenPath(dir_okay=False),
        show_envvar=True,
        help="Keeps what was read and written so far, so that this command sees and "
        "follows what earlier ones with the same file saw.  Made if it is not there.",
    )
    @flag("--json", "Print everything, as JSON.", parameter="as_json")
    @wraps(command)
    def run(
        nodes: str,
        ca: str | None,
        payload_file: str | None,
        db: int | None = None,
        **parameters: Any,
    ) -> None:
        if db is not None:
            for name in parameters.keys() & {"key", "prefix"}:
                parameters[name] = unescape(parameters[name])
            if "command" in parameters:
                parameters["command"] = list(map(unescape, parameters["command"]))

        def advice_for(error: Exception) -> str:
            for cause, advice in _TLS_ADVICE.items():
                if cause in str(error) and isinstance(
                    error, NoNodeReached | BadRequest
                ):
                    return advice
            if isinstance(error, NoNodeReached):
                if nodes == NODES_DEFAULT:
                    return "name a node with --node or KVS_NODE, or run: kvs demo"
                return "start it, or name another one with --node or KVS_NODE"
            if isinstance(error, Unauthorized):
                return "kvs sends the one in KVS_TOKEN; to issue one, see: kvs token -h"
            if isinstance(error, BadPayload) and payload_file is not None:
                # Do not advise to delete the file: it may be any file of the user, or
                # the session with another cluster.
                return f"to begin a new session, name a new file, not {payload_file}"
            return ""

        connect: Connect = click.get_current_context().obj
        with one_line_errors(advice_for):
            old_payload = "" if payload_file is None else _read_payload(payload_file)
            with connect(
                unquoted(nodes),
                ca=ca,
                payload=old_payload,
                parse_number=parse_number,
                raise_unknown=False,  # Commands print what a node has, and say so.
                db=db,
            ) as client:
                try:
                    command(client, **parameters)
                except NoValue as error:
                    if client.stale:
                        raise Incomplete(f"{error.message}; {STALE}") from None
                    if nodes != NODES_DEFAULT:
                        raise
                    # Name the node, since the default may be the wrong cluster.
                    where = f"{error.message} at {client.node}"
                    raise NoValue(f"{where}; --node asks another node") from None
                else:
                    # Do not fail: the write is done, and a script might repeat it.
                    if client.stale:
                        click.echo(f"kvs: {STALE}", err=True)
                finally:
                    if payload_file is not None and client.payload != old_payload:
                        with open(payload_file, "w", encoding="ascii") as file:
                            file.write(client.payload + "\n")

    return run


def _read_payload(payload_file: str) -> str:
    """
    Read the causal payload from a ``--payload`` file; create the file if missing.

    :raises OSError: if the file is not writable: the next command might then miss this
        command's writes.
    :raises BadPayload: if the file is no text.
    """
    with open(payload_file, "a+b") as file:
        file.seek(0)
        content = file.read(PAYLOAD_FILE_BYTES_MAX)
    try:
        return content.decode().strip()
    except UnicodeDecodeError:
        raise BadPayload(f"{payload_file} does not keep a payload") from None
