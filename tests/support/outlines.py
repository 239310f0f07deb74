"""Turns the outlines of a lookup into versions with their values."""

from __future__ import annotations

from twisted_kvs.core.replica.reader import VersionReader
from twisted_kvs.core.versions import Antichain, Outline, Version


def no_load(outline: Outline) -> Version:
    """Stand in for ``load`` in a test whose values are all at hand."""
    assert isinstance(outline, Version), f"{outline.key} is unread"
    return outline


def stored(reader: VersionReader, key: str) -> Antichain:
    """Return the siblings of a key, with the values that the store itself loads."""
    return tuple(map(reader.load, reader.versions(key)))
