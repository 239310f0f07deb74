"""
Parse request headers: conditions, TTL, staleness, acks and idempotency keys.

Invariant: a condition is never ignored.  A request with a condition that does not apply
to it is refused.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.messages.options import NO_OPTIONS, RequestOptions
from twisted_kvs.core.messages.requests import ANY_VALUE, TTL_S_MAX, Operation

COPIES_MAX = 1000
_OPTIONS = frozenset({b"kvs-acks", b"idempotency-key"})
_CONDITIONS = frozenset({b"if-match", b"if-none-match"})
READ_HEADERS = _CONDITIONS | {b"kvs-max-staleness"}
"""The headers that change what a GET does, besides the causal payload."""
_ETAG = r'(?:W/)?"([!#-~]*)"'
_ETAGS = re.compile(rf"{_ETAG}(?:[ \t]*,[ \t]*{_ETAG})*")
# Accept computed numbers, which programs print as 0.30000000000000004, or as 1e-05.
_SECONDS = re.compile(rb"[0-9]{1,9}(?:\.[0-9]{1,30})?(?:[eE]-[0-9]{1,3})?")
_ID = re.compile(r"[!-~]{1,64}")


def parse_options(headers: Mapping[bytes, bytes]) -> RequestOptions:
    """
    Parse the headers ``KVS-Acks`` and ``Idempotency-Key`` of a write.

    :raises BadRequest: if a header is invalid.
    """
    if _OPTIONS.isdisjoint(headers):
        return NO_OPTIONS
    copies = headers.get(b"kvs-acks", b"1")
    if not (copies.isdigit() and len(copies) < 5 and 1 <= int(copies) <= COPIES_MAX):
        raise BadRequest(f"KVS-Acks must be a number from 1 to {COPIES_MAX}")
    name = headers.get(b"idempotency-key")
    if name is None:
        return RequestOptions(copies=int(copies))
    text = name.decode("latin-1")
    if not _ID.fullmatch(text):
        raise BadRequest(
            "Idempotency-Key must be 1 to 64 visible ASCII characters, without spaces"
        )
    return RequestOptions(copies=int(copies), id=text)


def parse_ttl(operation: Operation, headers: Mapping[bytes, bytes]) -> int:
    """
    Return the seconds in ``KVS-TTL``; 0, for never, without the header.

    :raises BadRequest: if it is invalid, or the operation writes no value.
    """
    text = headers.get(b"kvs-ttl")
    if text is None:
        return 0
    if operation is Operation.STEPS:
        raise BadRequest("only a PUT has a KVS-TTL; send the command EXPIRE")
    if operation is not Operation.PUT:
        raise BadRequest("only a PUT has a KVS-TTL; batches and loads have ttl")
    if not (text.isdigit() and len(text) < 11 and 1 <= int(text) <= TTL_S_MAX):
        raise BadRequest(f"KVS-TTL must be whole seconds, from 1 to {TTL_S_MAX}")
    return int(text)


def parse_staleness(headers: Mapping[bytes, bytes]) -> float | None:
    """
    Return the seconds in ``KVS-Max-Staleness``; None without the header.

    :raises BadRequest: if it is no such number.
    """
    text = headers.get(b"kvs-max-staleness")
    if text is None:
        return None
    if not _SECONDS.fullmatch(text):
        raise BadRequest("KVS-Max-Staleness must be a number of seconds, such as 1.5")
    return float(text)


def parse_condition(
    operation: Operation, headers: Mapping[bytes, bytes]
) -> tuple[str, ...] | None:
    """
    Parse the headers ``If-Match`` and ``If-None-Match`` of a request into ETags.

    :returns: ``Write.expects`` for a PUT or DELETE, ``ReadOptions.unless`` for a
        GET; None if there is no condition.
    :raises BadRequest: if it is invalid, or the operation cannot have it.
    """
    if _CONDITIONS.isdisjoint(headers):
        return None
    if operation is Operation.STEPS:
        raise BadRequest("commands have if_match and if_none_match in their body")
    if operation is Operation.BATCH:
        raise BadRequest(
            "a batch has its conditions in its writes: if_match and if_none_match"
        )
    if operation.reads and operation is not Operation.GET:
        raise BadRequest("this request cannot have a condition")
    match, none_match = headers.get(b"if-match"), headers.get(b"if-none-match")
    if match is not None and none_match is not None:
        raise BadRequest("If-Match and If-None-Match exclude each other; send one")
    if match is not None and operation is not Operation.GET:
        return parse_etags(match)
    if none_match is not None and operation is Operation.GET:
        return parse_etags(none_match)
    if none_match == b"*" and operation is Operation.PUT:
        return ()
    raise BadRequest(
        "this request cannot have this condition; expected If-Match on PUT and DELETE, "
        "If-None-Match: * on PUT, or If-None-Match with ETags on GET"
    )


def parse_only_new(headers: Mapping[bytes, bytes]) -> bool:
    """
    Return whether a bulk load skips keys that have a value.

    :raises BadRequest: if it has any other condition than ``If-None-Match: *``.
    """
    if _CONDITIONS.isdisjoint(headers):
        return False
    if b"if-match" in headers or headers[b"if-none-match"] != b"*":
        raise BadRequest("a bulk load can have no condition but If-None-Match: *")
    return True


def parse_etags(header: bytes) -> tuple[str, ...]:
    """
    Return the ETags in a header, without their quotes; ``ANY_VALUE`` for ``*``.

    A weak ETag counts as a strong one: proxies mark an ETag as weak when they compress
    an answer, but it still names the same versions.

    :raises BadRequest: if the header is no list of ETags.
    """
    text = header.decode("latin-1").strip(" \t")
    if text == "*":
        return ANY_VALUE
    if not _ETAGS.fullmatch(text) or '"*"' in text:
        raise BadRequest(
            'a condition needs ETags in double quotes, such as "9c1f0b7e", or *'
        )
    return tuple(re.findall(_ETAG, text))
