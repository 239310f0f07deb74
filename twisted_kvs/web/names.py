"""
Turns a database and a name into a stored key, and back (R35).

Invariant: a marked key neither enters nor leaves as it is stored.  A request without
``db`` or ``key_base64`` names only plain keys.
"""

from __future__ import annotations

from typing import Annotated, Protocol, TypeAlias, TypedDict

import msgspec
from msgspec import UNSET, UnsetType

from twisted_kvs.core.databases import DATABASES, database_and_name, is_marked, text_of
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys import check_key, check_not_reserved, stored_key

Database: TypeAlias = Annotated[int, msgspec.Meta(ge=0, lt=DATABASES)]


class NameFields(TypedDict, total=False):
    """The fields that name a key."""

    db: int
    key: str
    key_base64: bytes


class Named(Protocol):
    """An object of JSON with ``NameFields``."""

    @property
    def db(self) -> int | UnsetType: ...
    @property
    def key(self) -> str | UnsetType: ...
    @property
    def key_base64(self) -> bytes | UnsetType: ...


def fields_of(key: str) -> NameFields:
    """Return how an answer names a stored key."""
    if not is_marked(key):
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
    :raises KVSError: if it names none, or an invalid one.
    """
    name = item.key_base64
    if isinstance(item.key, str):
        if name is not UNSET:
            raise BadRequest("key and key_base64 exclude each other")
        if item.db is UNSET and not any_name:
            return check_not_reserved(check_key(item.key))
        name = item.key.encode()
    if isinstance(name, UnsetType):
        raise BadRequest("there is neither key nor key_base64")
    return stored_key(item.db or 0, name)
