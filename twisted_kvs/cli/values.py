"""
Parses the VALUE argument of ``kvs put`` and ``resolve``: text, bytes or JSON.

Invariant: no error shows the value, because it may be a secret, and errors end up in
logs.
"""

from __future__ import annotations

import json
import os

import click

from twisted_kvs.cli.client_options import flag
from twisted_kvs.client import Value
from twisted_kvs.client.results import JSONText

from .client_options import BadInput
from .terminal import standard_input

INPUT_BYTES_MAX = 16 * 2**20
"""How much of a value is read from standard input; no node takes more."""
raw_option = flag("--raw", "Write VALUE as bytes, which need not be text.")
json_option = flag("--from-json", "Write VALUE as JSON, such as 5 or [1, 2].")


class ValueCommand(click.Command):
    """A click command whose usage errors never quote its VALUE, a possible secret."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        known = {"-", *(name for param in self.get_params(ctx) for name in param.opts)}
        before_dashes = args[: args.index("--")] if "--" in args else args
        for argument in [] if ctx.resilient_parsing else before_dashes:
            if argument[:1] == "-" and argument.partition("=")[0] not in known:
                raise click.UsageError(
                    "no such option; put -- before a value that begins with a hyphen",
                    ctx,
                )
        ctx.allow_extra_args = True
        if super().parse_args(ctx, args) and not ctx.resilient_parsing:
            raise click.UsageError("put quotes around a value that has spaces", ctx)
        return []


def parse_value(text: str, *, raw: bool, from_json: bool) -> Value:
    """
    Return the value that a command is to write; ``-`` stands for standard input.

    :param raw: whether it becomes ``bytes``.
    :param from_json: whether it is JSON.
    """
    if raw and from_json:
        raise click.UsageError("--raw and --from-json exclude each other")
    if text != "-":
        if raw:
            return os.fsencode(text)
    else:
        # Read one byte more, so that a node refuses what is too long.
        content = standard_input().read(INPUT_BYTES_MAX + 1)
        if raw:
            return content
        try:
            text = content.decode()
        except UnicodeDecodeError:
            message = "standard input is not UTF-8 text; write bytes with --raw"
            raise BadInput(message) from None
    return _as_json_text(text.removeprefix("\ufeff")) if from_json else text


def _as_json_text(text: str) -> JSONText:
    """Check that a text is valid JSON, and wrap it to be sent unchanged."""
    try:
        # Numbers stay as they are written.
        json.loads(text, parse_int=str, parse_float=str, parse_constant=_refuse)
    except (ValueError, RecursionError) as error:
        raise BadInput(
            f"VALUE is not JSON: {error}; leave out --from-json to write text"
        ) from None
    return JSONText(text)


def _refuse(name: str) -> None:
    raise ValueError(f"JSON does not allow {name}")
