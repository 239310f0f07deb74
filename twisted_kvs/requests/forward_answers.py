"""
Reads the answers of other nodes to forwarded requests, which are written in HTTP.

HTTP clients get them unchanged; whatever speaks another protocol reads them here.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from twisted_kvs.commands.keyspace import Held
from twisted_kvs.core.errors import (
    BadRequest,
    ConditionFailed,
    KVSError,
    NotServing,
    Overloaded,
    StorageFull,
    TooLarge,
    Unanswered,
)
from twisted_kvs.core.forwards import ForwardAnswer
from twisted_kvs.core.requests import Operation
from twisted_kvs.core.values import JSON, Binary, pack

from .bodies import KeyState, Listing

_TEXT = "text/plain; charset=utf-8"
"""The media type of a JSON string in a bare answer."""
_ERRORS = {
    error.status: error
    for error in (
        BadRequest,
        ConditionFailed,
        NotServing,
        Overloaded,
        StorageFull,
        TooLarge,
        Unanswered,
    )
}


class Seen(NamedTuple):
    """What a read has found at a key."""

    etag: str
    """Empty if the key has no value."""
    held: Held | None


NOTHING = Seen("", None)


class _Error(msgspec.Struct):
    msg: str = "another node has refused the request"
    at: int | None = None


class _Result(msgspec.Struct):
    status: int


class _BatchResults(msgspec.Struct):
    writes: list[_Result]


_read_error = msgspec.json.Decoder(_Error).decode
_read_batch = msgspec.json.Decoder(_BatchResults).decode
_read_listing = msgspec.json.Decoder(Listing).decode


def header(answer: ForwardAnswer, name: str) -> str:
    """Return a header; empty if it is not there."""
    return next((value for other, value in answer.headers if other == name), "")


def check(answer: ForwardAnswer) -> None:
    """Raise the error in an answer; that a key is missing is none."""
    if answer.status >= 400 and answer.status != 404:
        error = _read_error(answer.body)
        kind = _ERRORS.get(answer.status, KVSError)
        raise kind(error.msg, at=error.at)


def value_in(answer: ForwardAnswer) -> Seen:
    """Return what a bare GET has found."""
    if answer.status != 200:
        return NOTHING
    value = answer.body
    if answer.content_type == _TEXT:
        value = msgspec.json.encode(value.decode())
    elif answer.content_type != JSON:
        value = pack(Binary(answer.content_type, value))
    expires = header(answer, "KVS-Expires")
    return Seen(header(answer, "ETag").strip('"'), Held(value, _microseconds(expires)))


def listing_in(answer: ForwardAnswer) -> Listing:
    """Return a page of keys."""
    return _read_listing(answer.body)


def states_in(listing: Listing) -> Iterable[tuple[str, Seen]]:
    """Return the keys of a page that was read with their values."""
    return [(state.key, _seen(state)) for state in listing.keys]


def statuses_in(answer: ForwardAnswer, operation: Operation) -> list[int]:
    """Return the result of each write."""
    if operation is not Operation.BATCH:
        return [answer.status]
    return [result.status for result in _read_batch(answer.body).writes]


def _seen(state: KeyState) -> Seen:
    if isinstance(state.etag, UnsetType):
        return NOTHING
    if not isinstance(state.base64, UnsetType):
        value = pack(Binary(str(state.content_type), state.base64))
    else:
        value = b"null" if isinstance(state.value, UnsetType) else bytes(state.value)
    expires = "" if state.expires is UNSET else str(state.expires)
    return Seen(state.etag, Held(value, _microseconds(expires)))


def _microseconds(stamp: str) -> int:
    seconds, _, fraction = stamp.partition(".")
    return int(seconds) * 1_000_000 + int(fraction) if seconds else 0
