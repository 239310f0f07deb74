"""
The entry point of ``kvs``, the command line for clients and operators.

A command is imported when it is used, so that each starts fast.
"""

from __future__ import annotations

import re
from importlib import import_module

import click

from twisted_kvs.client import Client
from twisted_kvs.core.release import RELEASE

from .terminal import error_message

COMMANDS = {
    "get": "keys",
    "put": "keys",
    "delete": "keys",
    "ls": "keys",
    "incr": "crdts",
    "members": "crdts",
    "field": "crdts",
    "run": "crdts",
    "watch": "watch",
    "export": "export",
    "import": "restore",
    "why": "conflicts",
    "resolve": "conflicts",
    "status": "cluster",
    "add": "cluster",
    "remove": "cluster",
    "balance": "cluster",
    "token": "token",
    "revoke": "token",
    "link": "link",
    "init": "init",
    "serve": "serve",
    "rescue": "rescue",
    "demo": "local",
    "simulate": "local",
}
"""
The module of each command in ``commands/``, in the order in which help lists them.
"""
_CREDENTIALS = re.compile(r"((?:redis|valkey)s?:/+)(?![/[]).*@", re.IGNORECASE)
"""Matches the credentials in a Redis URL, but not the placeholder
``[[USER]:PASSWORD@]`` in error messages."""


class _Commands(click.Group):
    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module = import_module(f".commands.{COMMANDS[cmd_name]}", __package__)
        # "import" is a keyword of Python.
        command: click.Command = getattr(module, cmd_name.replace("import", "import_"))
        return command

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except click.ClickException as error:
            if (
                isinstance(error, click.NoSuchOption)
                and error.option_name[1:2].isdigit()
            ):
                raise click.UsageError(
                    f"put -- before a value such as {error.option_name}", error.ctx
                ) from None
            # Hide credentials: click quotes a misplaced argument.
            message = _CREDENTIALS.sub(r"\1...@", error.message)
            # Escape control characters: the message may quote a node, a key or a file.
            error.message = error_message(message)  # type: ignore[misc] # final in click, but a copy would lose its kind
            raise


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(RELEASE, prog_name="kvs")
@click.pass_context
def main(context: click.Context) -> None:
    """
    A distributed, always available, causally consistent key-value store.

    Try a cluster on this machine with "kvs demo"; start a node with "kvs serve".
    "kvs init" writes all that a secured cluster needs.

    If the cluster needs an access token, put it into the variable KVS_TOKEN.

    Exit status: 0; 1 if there is no value; 2 if the command or what it sends is wrong;
    3 if no node answers, or the request fails; 4 if a condition does not hold; 5 if the
    result is or may be incomplete, a copy differs, or an application does not fit.
    """
    if context.obj is None:
        context.obj = Client
