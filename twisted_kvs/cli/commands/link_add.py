"""``kvs link add``: print the file that joins a shop to its head office."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from pathlib import Path

import click

from twisted_kvs.cli.client_options import (
    GivenPath,
    one_line_errors,
)
from twisted_kvs.client.connections.nodes import parse_nodes
from twisted_kvs.core.auth.access_tokens import check_name, parse_auth_file
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import LinkRules

from .token import DAYS_DEFAULT, DAYS_MAX, auth_file_option


@click.command()
@click.argument("name")
@click.option(
    "--pull",
    multiple=True,
    metavar="PREFIX",
    help="Mirror these keys of head office in the shop, where they are read-only.",
)
@click.option(
    "--push",
    multiple=True,
    metavar="PREFIX",
    help="Mirror these keys of the shop at head office, as NAME:PREFIX.",
)
@click.option(
    "--send",
    multiple=True,
    metavar="LIST",
    help="Move the elements of this list to the same list at head office.",
)
@click.option(
    "--receive",
    multiple=True,
    metavar="LIST",
    help="Move the elements of NAME:LIST at head office to LIST in the shop.",
)
@click.option(
    "--office",
    multiple=True,
    metavar="HOST:PORT",
    help="Where the shop reaches head office.  [default: the nodes of kvs init]",
)
@click.option(
    "--ca",
    type=GivenPath(exists=True, dir_okay=False),
    metavar="FILE",
    help="The certificates that the shop trusts; turns TLS on.  [default: the CA of "
    "kvs init]",
)
@click.option(
    "--days",
    type=click.IntRange(1, DAYS_MAX),
    default=DAYS_DEFAULT,
    show_default=True,
    help="For how long the shop may be away; a connected link renews its token.",
)
@auth_file_option
def add(
    name: str,
    office: tuple[str, ...],
    ca: str | None,
    days: int,
    auth_file: str,
    **rules: tuple[str, ...],
) -> None:
    """
    Print the file that links the shop NAME; its nodes need it in KVS_LINK.

    Each rule may be repeated.  For another database than 0, write 3/PREFIX or 3/LIST.
    No node is contacted.  A newer file of a shop replaces the older one when it first
    connects.  If head office has no auth file, give --auth-file ''.
    """
    from twisted_kvs.links.link_file import LinkFile, parse_link_file
    from twisted_kvs.service.configuration.text_files import read_text

    with one_line_errors():
        check_name(name)
        link_rules = LinkRules(name, **rules)
        link_rules.check()
        init_nodes, init_ca = _cluster_of(auth_file) if auth_file else ((), None)
        if not (office := office or init_nodes):
            raise BadConfiguration("--office: expected where the shop reaches a node")
        ca = ca or init_ca
        nodes = parse_nodes(",".join(office), tls=ca is not None)
        token = LinkToken.issue(link_rules, days=days, now=time.time())
        file = LinkFile(
            rules=link_rules,
            office=[node.url for node in nodes],
            token=token.encode(_secret(auth_file, name) if auth_file else b""),
            ca=read_text(ca) if ca else "",
        )
        if "PRIVATE KEY" in file.ca:
            raise BadConfiguration(
                f"{ca} has a private key; expected only certificates"
            )
        parse_link_file(text := file.encode())
    click.echo(text)


def _cluster_of(auth_file: str) -> tuple[tuple[str, ...], str | None]:
    """Return the nodes and the CA, if ``kvs init`` has made the auth file."""
    from twisted_kvs.cli.admin.cluster_files import ClusterFiles
    from twisted_kvs.cli.admin.cluster_plan import CA_CERT, PLAN

    directory = Path(auth_file).absolute().parent
    if (directory.parent / PLAN).exists():
        directory = directory.parent  # The given file is a node's copy.
    files = ClusterFiles(directory, datetime.now(UTC))
    if (plan := files.read_plan()) is None:
        return (), None
    if plan.groups > 1:
        raise BadConfiguration("a cluster with groups (KVS_GROUPS) cannot have links")
    return tuple(files.nodes()), str(directory / CA_CERT)


def _secret(auth_file: str, name: str) -> bytes:
    from twisted_kvs.service.configuration.text_files import read_text

    auth = parse_auth_file(read_text(auth_file))
    if name in auth.revoked:
        raise BadConfiguration(f"the name {name} is revoked; choose another one")
    if not auth.signing:
        raise BadConfiguration(f"{auth_file} has no secret, expected one to sign with")
    return auth.by_line[auth.signing[0]]
