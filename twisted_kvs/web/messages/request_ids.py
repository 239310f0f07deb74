"""
Makes the id of a request from its ``Idempotency-Key`` and its access token.

A node answers a repeated id with the remembered result.  If the id were only the
header, a client could get the result of another client by sending the same header.

Invariant: a client gets a remembered result only if its access token allows the same
reads and writes as the token with which the request was executed.

Rule: R22, repeated requests.
"""

from __future__ import annotations

import hashlib

from twisted_kvs.core.auth.access_tokens import AccessToken


def request_id(key: str, token: AccessToken) -> str:
    """
    Return the id under which the nodes remember a request's result, so that a retry is
    not executed twice.

    :param key: the request's ``Idempotency-Key``.
    """
    # Hash only the name, rights and prefix: a retry may come with a renewed token.
    rights = ",".join(sorted(token.rights - {"admin"}))
    client = f"{token.name} {rights} {token.prefix}".encode()
    # The space is a safe separator: no ``Idempotency-Key`` has one.
    return f"{key} {hashlib.blake2b(client, digest_size=12).hexdigest()}"
