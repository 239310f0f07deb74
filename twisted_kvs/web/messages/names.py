"""
Turns a database and a name into a stored key, and back.

A Redis key has a database and a name of any bytes, but the store has one space of text
keys.  A name in database 0 that is a valid HTTP key is stored as it is.  Any other name
is encoded together with its database.

Invariant: clients never send or see the encoded form.  A request without ``db`` or
``key_base64`` names only keys that are stored as they are.

Rule: R35, databases and other keys.
"""

from __future__ import annotations

import re
from base64 import b64decode, urlsafe_b64encode
from typing import Annotated, Protocol, TypeAlias, TypedDict

import msgspec
from msgspec import UNSET, UnsetType

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys.databases import (
    DATABASES,
    STORED_KEY_MAX,
    database_and_name,
    encoded_key,
    is_encoded,
    text_of,
)
from twisted_kvs.core.keys.validation import check_key, check_not_reserved, stored_key

from .parsing import parse_path, percent_decoded

Database: TypeAlias = Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]
_PARAMETER = re.compile(rb"(?:^|&)(?:d|%64)(?:b|%62)(?:=([^&]*))?(?=&|$)")
_NUMBERS = {b"%d" % number: number for number in range(DATABASES)}


class NameFields(TypedDict, total=False):
    """The JSON fields that name a key."""

    db: int
    key: str
    key_base64: bytes


class Named(Protocol):
    """A parsed JSON object with ``NameFields``."""

    @property
    def db(self) -> int | UnsetType: ...
    @property
    def key(self) -> str | UnsetType: ...
    @property
    def key_base64(self) -> bytes | UnsetType: ...


def fields_of(key: str) -> NameFields:
    """Return the JSON fields by which an answer names a stored key."""
    if not is_encoded(key):
        return {"key": key}
    database, name = database_and_name(key)
    text = text_of(name)
    fields: NameFields = {"key_base64": name} if text is None else {"key": text}
    if database:
        fields["db"] = database
    return fields


def key_of(item: Named, *, any_name: bool = False) -> str:
    """
    Return the stored key that an object names.

    :param any_name: whether ``key`` may be any text even without ``db``.
    :raises KVSError: if the object names no key, or an invalid one.
    """
    name = item.key_base64
    if isinstance(item.key, str):
        if name is not UNSET:
            raise BadRequest("key and key_base64 exclude each other")
        default = 0 if any_name else None
        return key_in(default if isinstance(item.db, UnsetType) else item.db, item.key)
    if isinstance(name, UnsetType):
        raise BadRequest("there is neither key nor key_base64")
    return stored_key(item.db or 0, name)


def database_of(query: bytes) -> int | None:
    """
    Return the query parameter ``db``; None without one.  With ``db``, the keys in a
    request may be any bytes.

    :raises BadRequest: if it is no valid database number.
    """
    match = _PARAMETER.search(query)
    if match is None:
        return None
    number = _NUMBERS.get(percent_decoded(match[1] or b""))
    if number is None:
        raise BadRequest(f"db must be a number from 0 to {DATABASES - 1}")
    return number


def key_in(database: int | None, name: str) -> str:
    """
    Return the stored key for a name in a database; lone surrogates stand for bytes.

    :raises KVSError: if it is too long or, without a database, no valid HTTP key.
    """
    if database is None:
        return check_not_reserved(check_key(name))
    return stored_key(database, name.encode(errors="surrogateescape"))


def prefix_in(database: int | None, prefix: str) -> str:
    """Return the stored form of a key prefix in a database."""
    if database is None:
        return prefix and check_key(prefix)
    return encoded_key(*database_and_name(key_in(database, prefix)))


def key_in_path(path: bytes, prefix: bytes, query: bytes) -> str:
    """Return the stored key that a path under ``/v1/`` names after ``prefix``."""
    database = database_of(query)
    if database is None:
        return check_not_reserved(parse_path(path, prefix))
    return stored_key(database, percent_decoded(path[len(prefix) :]))


def refuse_database(query: bytes) -> None:
    """
    Raise ``BadRequest`` if a query of ``/kv-store/`` names one of databases 1 to 15.

    These paths ignore their parameters, so they would use database 0 by mistake.  Any
    other value of ``db`` is ignored: programs send it for their proxies or logs.
    """
    for number in _PARAMETER.findall(query):
        if percent_decoded(number).lstrip(b"0") in _NUMBERS:
            raise BadRequest(
                "only paths under /v1/ reach other databases than 0, such as "
                "/v1/raw/KEY and /v1/keys; to delete, use /v1/batch"
            )


def cursor_of(after: str) -> str:
    """Encode a stored key as the opaque ``next`` cursor of a listing with ``db``."""
    return urlsafe_b64encode(after.encode()).decode().rstrip("=")


def after_cursor(cursor: str) -> str:
    """Decode a listing cursor to its stored key; raise ``BadRequest`` if invalid."""
    try:
        after = b64decode(cursor + "==", b"-_").decode()
        if cursor_of(after) == cursor and len(after) <= STORED_KEY_MAX:
            return after
    except ValueError:
        pass
    raise BadRequest("with db, after must be the next of an earlier page")
