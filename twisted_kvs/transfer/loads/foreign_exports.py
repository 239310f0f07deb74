"""Reads the JSON that ``consul kv export`` and ``etcdctl get -w json`` print."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

import msgspec

from twisted_kvs.core.errors import BadRequest, TooLarge
from twisted_kvs.core.values import VALUE_BYTES_MAX, to_stored
from twisted_kvs.text import encoding_of
from twisted_kvs.transfer.backups.foreign_files import EXPECTED

from .migration import ImportedKey, LeftOut, Outcome

FILE_BYTES_MAX = 2**30
"""Limit for an export of Consul or etcd, which is parsed in memory as a whole."""

_T = TypeVar("_T")


class _ConsulKey(msgspec.Struct):
    key: str
    value: str | None = None
    flags: int | None = None
    namespace: str = ""
    partition: str = ""


class _ConsulAnswer(_ConsulKey, rename="pascal"):
    """A key as Consul's ``GET /v1/kv/?recurse`` returns it, with capitalized fields."""

    key: str
    value: str | None = None
    flags: int | None = None


class _EtcdKey(msgspec.Struct):
    key: bytes
    value: bytes | None = None
    """etcd omits an empty value."""
    lease: int | float | str = 0
    """
    The id of the key's etcd lease, or 0. jq may turn it into a float, and etcd's
    gateway sends a string.
    """


class _EtcdAnswer(msgspec.Struct):
    header: msgspec.Raw
    kvs: list[_EtcdKey] = []
    more: bool = False


def read_export(
    name: str, pieces: Iterable[bytes], warn: Callable[[str], object]
) -> Iterator[Outcome]:
    """
    Parse and check a whole export of Consul or etcd; return an iterator of its keys.

    :param name: the file's name, for messages.
    :raises BadRequest: if it is damaged or incomplete.
    """
    content = bytearray()
    for piece in pieces:
        content += piece
        if len(content) > FILE_BYTES_MAX:
            raise BadRequest(
                f"{name} has more than {FILE_BYTES_MAX} bytes; export several prefixes"
            )
    encoding = encoding_of(bytes(content[:4]))
    try:
        text = content.decode(encoding).lstrip("\ufeff \t\r\n")
    except UnicodeError:
        raise BadRequest(
            f"{name} is no text in {encoding.upper()}: it is cut off, damaged, or was "
            "saved in another encoding"
        ) from None
    if text.startswith("{"):
        return _etcd_keys(name, _decode(name, "etcd", text, _EtcdAnswer))
    keys: Sequence[_ConsulKey]
    if re.search(r'"Key"\s*:', text[:4096]):
        keys = _decode(name, "Consul", text, list[_ConsulAnswer])
    else:
        keys = _decode(name, "Consul", text, list[_ConsulKey])
    values = _consul_values(name, keys)
    # Without flags the format is uncertain; scripts for Consul leave them out.
    if keys and all(one.flags is None for one in keys):
        if not any(values):
            raise BadRequest(f"{name} is no export of Consul: it has no values")
        warn(f"{name} is taken for an export of Consul, whose values are base64")
    return _consul_keys(keys, values)


def _decode(name: str, store: str, text: str, form: type[_T]) -> _T:
    try:
        return msgspec.json.decode(text, type=form)
    except (msgspec.DecodeError, RecursionError) as error:
        raise BadRequest(f"{name} is no complete export of {store}: {error}") from None


def _consul_values(name: str, keys: Sequence[_ConsulKey]) -> list[bytes]:
    values = []
    for key in keys:
        try:
            # Remove line breaks: the program base64 adds them, and Consul accepts them.
            text = re.sub("[\r\n]", "", key.value or "")
            values.append(b64decode(text, validate=True))
        except ValueError:
            raise BadRequest(
                f"{name} is no export of Consul: the value of {key.key[:200]!r} is not "
                f"base64; {EXPECTED}"
            ) from None
    return values


def _consul_keys(keys: Sequence[_ConsulKey], values: list[bytes]) -> Iterator[Outcome]:
    for entry, value in zip(keys, values, strict=True):
        name = entry.key.encode()
        if {entry.namespace, entry.partition} - {"", "default"}:
            yield LeftOut.key(0, name, "it is in a namespace or partition of its own")
            continue
        if entry.flags:
            yield LeftOut(f"the flags of {entry.key!r}", f"they are {entry.flags}", 0)
        yield _to_outcome(name, value)


def _etcd_keys(name: str, answer: _EtcdAnswer) -> Iterator[Outcome]:
    if answer.more:
        raise BadRequest(f"{name} has only some keys; export again without --limit")
    if answer.kvs and all(one.value is None for one in answer.kvs):
        raise BadRequest(f"{name} has no values; export again without --keys-only")
    return (
        LeftOut.key(0, entry.key, "it has a lease, whose end the export does not say")
        if entry.lease
        else _to_outcome(entry.key, entry.value)
        for entry in answer.kvs
    )


def _to_outcome(name: bytes, content: bytes | None) -> Outcome:
    try:
        return ImportedKey(0, name, to_stored(content or b"", VALUE_BYTES_MAX))
    except TooLarge as error:
        return LeftOut.key(0, name, str(error))
