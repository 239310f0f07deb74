"""``kvs token``: issue an access token."""

from __future__ import annotations

import time
from datetime import UTC, datetime

import click

from twisted_kvs.cli.client_options import GivenPath, one_line_errors
from twisted_kvs.cli.terminal import echo
from twisted_kvs.core.auth.access_tokens import (
    RIGHTS,
    AccessToken,
    encode_token,
    parse_auth_file,
)
from twisted_kvs.core.auth.secret_lines import secret_lines
from twisted_kvs.core.errors import BadConfiguration

DAYS_DEFAULT = 90
DAYS_MAX = 3650
DAY_S = 86400


def _parse_rights(
    ctx: click.Context, param: click.Parameter, value: str
) -> frozenset[str]:
    rights = frozenset(part.strip() for part in value.split(","))
    if not rights <= frozenset(RIGHTS):
        raise click.BadParameter(
            f"expected some of {', '.join(RIGHTS)}, separated by commas"
        )
    return rights


@click.command()
@click.option(
    "--auth-file",
    envvar="KVS_AUTH_FILE",
    show_envvar=True,
    required=True,
    type=GivenPath(),
    metavar="FILE",
    help="The file with the secrets that the nodes have.",
)
@click.option(
    "--name", required=True, help="The name of the client; appears in the request log."
)
@click.option(
    "--rights",
    required=True,
    callback=_parse_rights,
    metavar=",".join(RIGHTS),
    help="What the client may do: one or several of these.",
)
@click.option(
    "--prefix",
    default="",
    help='Allow only keys with this prefix; end it with "/".  [default: all keys]',
)
@click.option(
    "--days",
    type=click.IntRange(1, DAYS_MAX),
    default=DAYS_DEFAULT,
    show_default=True,
    help="The number of days until the token expires.",
)
@click.option(
    "--line",
    type=click.IntRange(1),
    help="Sign with the secret in this line; comments count, blank lines do not.  To "
    "revoke the token, remove the line.  [default: the first secret]",
)
def token(
    auth_file: str,
    name: str,
    rights: frozenset[str],
    prefix: str,
    days: int,
    line: int | None,
) -> None:
    """
    Print an access token for a client.

    The client sends it with each request, in the header "Authorization: Bearer TOKEN".
    Nodes do not store tokens: every node with the same auth file accepts it.
    """
    from twisted_kvs.service.text_files import read_text

    expires_s = int(time.time()) + days * DAY_S
    with one_line_errors():
        content = read_text(auth_file)
        secrets = parse_auth_file(content).by_line
        if not secrets:
            raise BadConfiguration(
                f"{auth_file} is empty, or has only comments; expected a secret"
            )
        line = line or min(secrets)
        if line not in secrets:
            raise BadConfiguration(
                f"--line: got {line}, but {auth_file} has {len(secrets)} secrets, in "
                f"line {', '.join(map(str, secrets))}"
            )
        issued = AccessToken(name, rights, prefix, expires_s)
        text = encode_token(issued, secrets[line])
    allowed = " and ".join(right for right in RIGHTS if right in rights)
    until = datetime.fromtimestamp(expires_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
    keys = f"keys that begin with {prefix!r}" if prefix else "all keys"
    signer = f"line {line}"
    if (in_editor := secret_lines(content)[line - 1].number) != line:
        signer += f" (line {in_editor} in an editor, which counts blank lines)"
    echo(f"{name}: {allowed}, {keys}, until {until}; signed by {signer}", err=True)
    echo(text)
