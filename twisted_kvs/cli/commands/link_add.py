"""``kvs link add``: write the files that join shops to their head office."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import click

from twisted_kvs.cli.client_options import GivenPath, one_line_errors
from twisted_kvs.cli.link_options import (
    CommandWithRules,
    parse_office,
    read_ca,
    rule_options,
    rule_warnings,
    rules_of_shops,
)
from twisted_kvs.cli.terminal import echo, protect_output, warn
from twisted_kvs.client.connections.nodes import NodeAddress
from twisted_kvs.core.auth.auth_secrets import parse_auth_file
from twisted_kvs.core.auth.link_tokens import LinkToken, RevokedLinks
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import RULES_MAX, SHOP, LinkRules, Rule

from .token import DAYS_DEFAULT, DAYS_MAX, auth_file_option


@click.command(cls=CommandWithRules)
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@rule_options
@click.option(
    "--allow",
    multiple=True,
    metavar="PREFIX",
    help="Let kvs link set add --push and --send rules under this prefix of the shop.  "
    "[default: none]",
)
@click.option(
    "--dir",
    "directory",
    type=GivenPath(file_okay=False),
    metavar="DIR",
    help="Write each file as DIR/NAME.link; needed for several shops.",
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
    "--office-ca",
    "ca",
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
    names: tuple[str, ...],
    rules: list[Rule],
    allow: tuple[str, ...],
    directory: str | None,
    office: tuple[str, ...],
    ca: str | None,
    days: int,
    auth_file: str,
) -> None:
    """
    Print the file that links the shop NAME; its nodes need it in KVS_LINK.

    Each rule may be repeated.  For another database than 0, write 3/PREFIX or 3/LIST.
    No node is contacted.  If head office has no auth file, give --auth-file ''.

    A newer file of a shop replaces the older one when it first connects.  What kvs
    link set has changed, for this shop or for all, also applies to the new file.
    """
    from twisted_kvs.links.link_file import LinkFile, parse_link_file

    with one_line_errors():
        if len(names) > 1 and not directory:
            raise BadConfiguration(
                f"got {len(names)} names, expected --dir for their files; to give a "
                "rule several prefixes or lists, repeat its option"
            )
        shops = rules_of_shops(dict.fromkeys(names, rules))
        cluster = _cluster_of(auth_file) if auth_file else _Cluster()
        if not (office := office or cluster.nodes):
            raise BadConfiguration("--office: expected where the shop reaches a node")
        certificates = () if ca else cluster.certificates
        ca = ca or cluster.ca
        addresses = parse_office(office, tls=ca is not None)
        trusted, tokens = read_ca(ca) if ca else "", _tokens(shops, days, auth_file)
        files = {
            shop.name: LinkFile(
                rules=shop,
                office=[*addresses],
                token=tokens[shop.name],
                ca=trusted,
                allow=_allowed(allow, shop.name),
            ).encode()
            for shop in shops
        }
        parse_link_file(files[names[0]])
        for text in (
            *rule_warnings(rules),
            *(
                f"--allow {one} is one prefix with a comma; for several, repeat --allow"
                for one in allow
                if "," in one
            ),
            *_missing_names(addresses.values(), certificates),
        ):
            warn(text)
        if directory:
            _write(files, Path(directory))
        else:
            protect_output("a token")
            echo(files[names[0]])


def _allowed(prefixes: Sequence[str], shop: str) -> tuple[str, ...]:
    from twisted_kvs.links.link_file import check_allowed

    if len(prefixes) > RULES_MAX:
        raise BadConfiguration(
            f"--allow: got {len(prefixes)} prefixes, expected at most {RULES_MAX}"
        )
    allowed = tuple(one.replace(SHOP, shop) for one in prefixes)
    check_allowed(allowed, "--allow")
    return allowed


def _write(files: Mapping[str, str], directory: Path) -> None:
    """Write the file of each shop, so that only its owner can read it."""
    directory.mkdir(0o700, parents=True, exist_ok=True)
    for name, text in files.items():
        path = directory / f"{name}.link"
        path.unlink(missing_ok=True)  # An older file would keep its mode.
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(text + "\n")
    echo(
        f"wrote {path}"
        if len(files) == 1
        else f"wrote {len(files):,} files to {directory}"
    )


def _missing_names(
    nodes: Iterable[NodeAddress], certificates: Sequence[bytes]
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
    """
    The nodes, CA file and certificates that ``kvs init`` has made for head office.
    """

    nodes: tuple[str, ...] = ()
    ca: str | None = None
    certificates: tuple[bytes, ...] = ()


def _cluster_of(auth_file: str) -> _Cluster:
    """Read the files of ``kvs init`` beside the auth file; empty if there are none."""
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


def _tokens(shops: Iterable[LinkRules], days: int, auth_file: str) -> dict[str, str]:
    """Return the token of each shop; without an auth file, no secret signs it."""
    from twisted_kvs.service.configuration.text_files import read_text

    auth = parse_auth_file(read_text(auth_file) if auth_file else "")
    if auth_file and not auth.signing:
        raise BadConfiguration(f"{auth_file} has no secret, expected one to sign with")
    secret = auth.by_line[auth.signing[0]] if auth_file else NO_SECRET
    revoked, now, tokens = RevokedLinks(auth.revoked), time.time(), {}
    for shop in shops:
        if shop.name in auth.revoked:
            raise BadConfiguration(
                f"the name {shop.name} is revoked; choose another one"
            )
        if revoked.has(shop.name, now):
            raise BadConfiguration(
                f"{auth_file} revokes the files of {shop.name} up to a time in the "
                "future; check the clock, or choose another name"
            )
        tokens[shop.name] = LinkToken.issue(shop, days=days, now=now).encode(secret)
    return tokens
