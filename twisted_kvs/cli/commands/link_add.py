"""``kvs link add``: print the file that joins a shop to its head office."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import click

from twisted_kvs.cli.client_options import (
    GivenPath,
    one_line_errors,
)
from twisted_kvs.client.connections.nodes import NodeAddress, parse_nodes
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
    help="Where the shop reaches head office; also a URL, such as "
    "https://example.com/kvs.  [default: the nodes of kvs init]",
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
        cluster = _cluster_of(auth_file) if auth_file else _Cluster()
        if not (office := office or cluster.nodes):
            raise BadConfiguration("--office: expected where the shop reaches a node")
        certificates = () if ca else cluster.certificates
        ca = ca or cluster.ca
        addresses = [
            _parse_office(one, tls=ca is not None)
            for one in ",".join(office).split(",")
        ]
        token = LinkToken.issue(link_rules, days=days, now=time.time())
        file = LinkFile(
            rules=link_rules,
            office=[node.url + path for node, path in addresses],
            token=token.encode(_secret(auth_file, name) if auth_file else b""),
            ca=read_text(ca) if ca else "",
        )
        if "PRIVATE KEY" in file.ca:
            raise BadConfiguration(
                f"{ca} has a private key; expected only certificates"
            )
        parse_link_file(text := file.encode())
    nodes = [node for node, _ in addresses]
    for warning in *_commas(rules), *_missing_names(nodes, certificates):
        click.echo(f"kvs: {warning}", err=True)
    click.echo(text)


def _parse_office(text: str, *, tls: bool) -> tuple[NodeAddress, str]:
    """Return the address in a value of ``--office``, and its path."""
    from twisted_kvs.links.link_file import URL_PATH

    scheme, separator, rest = text.strip().rpartition("://")
    address, slash, path = rest.partition("/")
    [node] = parse_nodes([scheme + separator + address], tls=tls)
    if not re.fullmatch(URL_PATH, path := (slash + path).rstrip("/")):
        raise BadConfiguration(
            f"--office: got the path {path!r:.100}, expected one like /kvs, without a "
            "query"
        )
    return node, path


def _commas(rules: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Warn of names with a comma.  They are valid, so they are not split."""
    for kind, names in rules.items():
        for name in names:
            if "," in name:
                yield (
                    f"--{kind} {name} is one rule, for a name with a comma; for "
                    f"several rules, repeat --{kind}"
                )


def _missing_names(
    nodes: Sequence[NodeAddress], certificates: Sequence[bytes]
) -> Iterator[str]:
    from twisted_kvs.cli.admin.certificate_authority import names_host

    hosts = dict.fromkeys(node.host.lower() for node in nodes if node.tls)
    for host in hosts if certificates else ():
        if not any(names_host(one, host) for one in certificates):
            yield (
                f"the certificates of kvs init lack the name {host}, so the shop will "
                'refuse them; add it to "names" in cluster.json and renew them, or '
                "give --ca if a proxy with its own certificate is there"
            )


class _Cluster(NamedTuple):
    """What ``kvs init`` has made for head office."""

    nodes: tuple[str, ...] = ()
    ca: str | None = None
    certificates: tuple[bytes, ...] = ()


def _cluster_of(auth_file: str) -> _Cluster:
    """Return the cluster, which is empty unless ``kvs init`` has made the auth file."""
    from twisted_kvs.cli.admin.cluster_files import ClusterFiles
    from twisted_kvs.cli.admin.cluster_plan import CA_CERT, NODE_CERT, PLAN

    directory = Path(auth_file).absolute().parent
    if (directory.parent / PLAN).exists():
        directory = directory.parent  # The given file is a node's copy.
    files = ClusterFiles(directory, datetime.now(UTC))
    if (plan := files.read_plan()) is None:
        return _Cluster()
    if plan.groups > 1:
        raise BadConfiguration("a cluster with groups (KVS_GROUPS) cannot have links")
    nodes, certificates = tuple(files.nodes()), []
    for node in nodes:
        with suppress(OSError):  # The file may have been moved to its node.
            certificates.append(files.path_of(node).with_name(NODE_CERT).read_bytes())
    return _Cluster(nodes, str(directory / CA_CERT), tuple(certificates))


def _secret(auth_file: str, name: str) -> bytes:
    from twisted_kvs.service.configuration.text_files import read_text

    auth = parse_auth_file(read_text(auth_file))
    if name in auth.revoked:
        raise BadConfiguration(f"the name {name} is revoked; choose another one")
    if not auth.signing:
        raise BadConfiguration(f"{auth_file} has no secret, expected one to sign with")
    return auth.by_line[auth.signing[0]]
