"""``kvs token`` and ``kvs revoke``: issue and revoke access tokens."""

from __future__ import annotations

import fcntl
import os
import re
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import click

from twisted_kvs.cli.client_options import Failed, GivenPath, flag, one_line_errors
from twisted_kvs.cli.terminal import echo, is_terminal, warn
from twisted_kvs.core.auth.access_tokens import (
    RIGHTS,
    AccessToken,
    check_name,
    token_id,
)
from twisted_kvs.core.auth.auth_secrets import AuthSecrets, parse_auth_file
from twisted_kvs.core.auth.client_tokens import decode_token
from twisted_kvs.core.auth.link_tokens import decode_link_token
from twisted_kvs.core.auth.secret_lines import secret_lines
from twisted_kvs.core.errors import BadConfiguration, Unauthorized
from twisted_kvs.text import decode

DAYS_DEFAULT = 90
DAYS_MAX = 3650
DAY_S = 86400
_TOKEN = re.compile(r"\beyJ[\w.-]*|^[\w-]{43}$", re.ASCII)
"""A JSON Web Token begins with '{"' in Base64.  Its signature has 43 characters."""


def _parse_rights(
    ctx: click.Context, param: click.Parameter, value: str
) -> frozenset[str]:
    rights = frozenset(part.strip() for part in value.split(","))
    if not rights <= frozenset(RIGHTS):
        raise click.BadParameter(
            f"expected some of {', '.join(RIGHTS)}, separated by commas"
        )
    return rights


auth_file_option = click.option(
    "--auth-file",
    envvar="KVS_AUTH_FILE",
    show_envvar=True,
    default="kvs-cluster/auth",
    show_default=True,
    type=GivenPath(),
    metavar="FILE",
    help="The file with the secrets that the nodes have.",
)


@click.command()
@auth_file_option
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
    help="Sign with the secret in this line; comments count, blank lines do not.  "
    "[default: the first secret]",
)
@flag(
    "--url",
    "Print a URL for Redis clients, with the token as its password.  Needs the "
    "directory that kvs init has written.",
    parameter="as_url",
)
def token(
    auth_file: str,
    name: str,
    rights: frozenset[str],
    prefix: str,
    days: int,
    line: int | None,
    as_url: bool,
) -> None:
    """
    Print an access token for a client.

    A Redis client uses it as its password.  An HTTP client sends it in the header
    "Authorization: Bearer TOKEN".  Nodes do not store tokens: every node with the same
    auth file accepts it.
    """
    from twisted_kvs.service.configuration.text_files import read_text

    expires_s = int(time.time()) + days * DAY_S
    with one_line_errors():
        content = read_text(auth_file)
        auth = _parse(content, auth_file)
        secrets = auth.by_line
        if name in auth.revoked:
            raise BadConfiguration(f"the name {name} is revoked; choose another one")
        if not secrets:
            raise BadConfiguration(
                f"{auth_file} is empty, or has only comments; expected a secret"
            )
        line = line or auth.signing[0]
        if line not in secrets:
            raise BadConfiguration(
                f"--line: got {line}, but {auth_file} has {len(secrets)} secrets, in "
                f"line {', '.join(map(str, secrets))}"
            )
        new_token = AccessToken(name, rights, prefix, expires_s)
        text = auth.sign(new_token, line)
        url = _redis_url(auth_file, text) if as_url else ""
    allowed = " and ".join(right for right in RIGHTS if right in rights)
    until = _utc_text(expires_s)
    keys = f"keys that begin with {prefix!r}" if prefix else "all keys"
    signer = f"line {line}"
    if (in_editor := secret_lines(content)[line - 1].number) != line:
        signer += f" (line {in_editor} in an editor, which counts blank lines)"
    echo(f"{name}: {allowed}, {keys}, until {until}; signed by {signer}", err=True)
    echo(url or text)
    # Add the URL only on a terminal: a script's standard error often goes into a log.
    if not as_url and is_terminal(sys.stdout):
        with suppress(BadConfiguration, OSError):
            echo(
                f"\nThe URL for Redis clients:\n{_redis_url(auth_file, text)}", err=True
            )


@click.command()
@click.argument("which", metavar="TOKEN|URL|NAME")
@auth_file_option
def revoke(which: str, auth_file: str) -> None:
    """
    Revoke one access token, or all tokens with a name, such as that of a shop.

    If you revoke the file of a shop, given as "$(cat shop37.link)", the shop's older
    files are revoked, too.

    This adds a line to the auth file, and to the copies that kvs init has made beside
    it.  No node is contacted.  A node refuses the token within seconds after its own
    file has changed.
    """
    from twisted_kvs.cli.admin.cluster_plan import NODE_ENV, PLAN
    from twisted_kvs.service.configuration.text_files import read_text

    path, edited, faults = Path(auth_file), [], []
    with one_line_errors():
        entries = _identify(which, _parse(read_text(auth_file), auth_file))
        if (parent := path.absolute().parent.parent).joinpath(PLAN).exists():
            path = parent / path.name  # The given file is a node's copy.
        paths = [path]
        if path.with_name(PLAN).exists():
            nodes = sorted(path.parent.glob(f"*/{NODE_ENV}"))
            paths += filter(Path.exists, (copy.with_name(path.name) for copy in nodes))
    for copy in paths:
        try:
            _add_revocations(copy, entries)
            edited.append(f"  {copy}")
        except (BadConfiguration, OSError) as error:
            faults.append(f"{copy}: {error}")
    if edited:
        description = " and ".join(entries.values())
        echo("\n".join([f"revoked {description}, in:", *edited]))
        echo("A node on another machine accepts it until you copy the file there.")
    if which in entries and os.path.isfile(which):
        warn(f'this was taken as a name; to revoke that file, give "$(cat {which})"')
    elif which in entries:
        warn("check the spelling: there is no list of issued names")
    if faults:
        raise Failed(f"not revoked in {'; '.join(faults)}")


def _parse(content: str, path: str) -> AuthSecrets:
    auth = parse_auth_file(content)
    for warning in auth.warnings(path):
        warn(warning)
    return auth


def _identify(given: str, auth: AuthSecrets) -> dict[str, str]:
    """Return the auth file entries that revoke a token or a name, with descriptions."""
    if match := _TOKEN.search(given):
        text = match[0].encode()
        with suppress(Unauthorized):
            # Do not verify a link's token: it may have been renewed with a newer
            # secret.
            link = decode_link_token(text, None)
            if text.decode() not in map(link.encode, auth.secrets):
                warn("no secret of this auth file has signed it; is it the right file?")
            return {
                link.id: f"the link of {link.sub} from {_utc_text(link.iat)}",
                link.id_with_older: f"all older files of {link.sub}",
            }
        try:
            claims = decode_token(text, auth.secrets)
        except Unauthorized:
            raise BadConfiguration(
                "no secret of this auth file has signed the token; is it complete?"
            ) from None
        name, end = claims.name, _utc_text(claims.expires_s)
        return {token_id(name, text): f"the token of {name} that expires at {end}"}
    check_name(given)
    return {given: f"every token with the name {given}"}


def _add_revocations(path: Path, entries: Mapping[str, str]) -> None:
    from twisted_kvs.service.configuration.text_files import read_bytes

    # Write in place, so that the file keeps its owner, and a container sees the change.
    with path.open("r+b", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        old = read_bytes(str(path))
        auth = parse_auth_file(decode(old))
        # If the file has a mistyped revocation, add even an entry that counts as
        # revoked: the operator is to delete the mistyped line.
        lines = [
            f"revoked {entry}  # {comment}\n"
            for entry, comment in entries.items()
            if entry not in auth.revoked or auth.mistyped_lines
        ]
        if not lines:
            return
        text = f"{decode(old).rstrip()}\n{''.join(lines)}"
        parse_auth_file(text)
        new = text.encode(errors="surrogateescape")  # A comment may be in any encoding.
        if file.write(new) < len(new):
            # Restore the old content: a part of the line could revoke another name, or
            # stop a node's start.
            file.truncate(os.pwrite(file.fileno(), old, 0))
            raise OSError("the disk has no room for the line")
        file.truncate()
        os.fsync(file)


def _redis_url(auth_file: str, text: str) -> str:
    from twisted_kvs.cli.admin.cluster_files import ClusterFiles

    directory = Path(auth_file).parent
    if url := ClusterFiles(directory, datetime.now(UTC)).redis_url(text):
        return url
    raise BadConfiguration(
        f"--url: {directory}/ has no node with a Redis port; expected an --auth-file "
        "in the directory that kvs init has written"
    )


def _utc_text(seconds: float) -> str:
    # Clamp the time: another program may have issued a token that never expires.
    seconds = min(max(seconds, 0), 1e11)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"
