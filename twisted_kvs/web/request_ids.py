"""
Makes the id of a request from its ``Idempotency-Key`` and its access token (R22).

Invariant: once all members are updated, a client gets a remembered result only if its
token allows the same as the one with which the request was executed.
"""

from __future__ import annotations

import hashlib

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.protocol import TOKEN_IDS_PROTOCOL
from twisted_kvs.requests.api import NodeApi


def request_id(
    node: NodeApi, key: str, token: AccessToken, *, has_results: bool
) -> str:
    """
    Return the id under which the nodes remember a request's result, so that a retry is
    not executed twice.

    :param key: its ``Idempotency-Key``.
    :param has_results: whether its answer may contain values.
    """
    # Not the whole token: a retry may come with a renewed one.
    rights = ",".join(sorted(token.rights - {"admin"}))
    client = f"{token.name} {rights} {token.prefix}".encode()
    # No ``Idempotency-Key`` has a space.
    own = f"{key} {hashlib.blake2b(client, digest_size=12).hexdigest()}"
    if has_results and "read" not in token.rights:
        return own
    # Older nodes use the key alone.  The cluster may change its protocol version
    # between two tries, and one node before another.
    version = node.peers.protocol_version
    ids = (own, key) if version >= TOKEN_IDS_PROTOCOL else (key, own)
    return next((one for one in ids if node.replica.executed.find(one)), ids[0])
