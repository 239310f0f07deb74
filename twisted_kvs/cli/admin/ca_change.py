"""
Keeps ``kvs init`` from issuing the certificates of a new CA that a shop lacks.

A running node keeps its old certificate for such a shop
(``links/office/certificate_review.py``).  But an operator may restart the nodes with
the new files, and a node that starts has no old certificate.  It cannot refuse either,
or head office would be down.  So ``kvs init`` asks head office first.

The case is ``test_an_offline_shop`` in ``tests/links/test_new_ca.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from twisted_kvs.client import Client, NoNodeReached
from twisted_kvs.core.errors import BadConfiguration, KVSError
from twisted_kvs.links.fleet.shops import OUTDATED
from twisted_kvs.pem import read_bundle, read_pem
from twisted_kvs.service.configuration.env_file import read_env_file
from twisted_kvs.service.configuration.env_values import unquoted

from .cluster_plan import CA_CERT, CLIENT_ENV

NAMES_MAX = 10
"""How many shops a refusal names."""


def check_shops(
    directory: Path, nodes: str, issuer: bytes, warn: Callable[[str], None]
) -> None:
    """
    Raise ``BadConfiguration`` if a CA is new to the nodes, and a shop may lack it.

    :param nodes: their addresses, with commas between.
    :param issuer: the certificate of the CA that signs, one of those in ``ca.crt``.
    """
    ca = directory / CA_CERT
    try:
        settings = read_env_file(str(directory / CLIENT_ENV))
        token = unquoted(settings.get("KVS_TOKEN", ""))
        with Client(nodes, token=token, ca=str(ca)) as client:
            lacking = _lacking(client, ca)
    except (KVSError, OSError) as error:
        warn(
            f"cannot ask the nodes whether they have shops that lack the CA ({error}); "
            "at a head office, look at kvs link ls before you restart a node"
        )
        return
    if lacking and not _is_in_use(issuer, nodes, token):
        more = len(lacking) - NAMES_MAX
        names = ", ".join(lacking[:NAMES_MAX]) + f" and {more} more" * (more > 0)
        raise BadConfiguration(
            f"a certificate of the new CA could cut off {names}; run kvs link set "
            f"--all --office-ca {ca}, and wait until kvs link ls --outdated lists "
            "none, or add --force"
        )


def _lacking(client: Client, ca: Path) -> list[str]:
    """Return the shops that have not confirmed the CAs in a file."""
    links: Any = client.ask("GET", "/kvs/links")["links"]
    shops = {one["name"]: one for one in links if one["end"] == "office"}
    if not shops:
        return []
    text = b"".join(read_bundle(read_pem(str(ca))).certificates).decode()
    change: Any = {"links": [*shops], "ca": text, "dry_run": True}
    answers: Any = client.ask("POST", "/kvs/links/set", change)["links"]
    return [
        one["name"]
        for one in answers
        if one["changes"]
        or shops[one["name"]]["setup"] in ("pending", "differs")
        or shops[one["name"]].get("setup_reason") == OUTDATED
    ]


def _is_in_use(issuer: bytes, nodes: str, token: str) -> bool:
    with NamedTemporaryFile(buffering=0) as file:
        file.write(issuer)
        try:
            with Client(nodes, token=token, ca=file.name) as client:
                client.ask("GET", "/kvs/status")
        except NoNodeReached:
            return False
    return True
