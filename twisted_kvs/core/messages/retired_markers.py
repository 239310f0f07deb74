"""
Shortens the version vectors in peer messages by markers, and expands them again.
A marker stands for a generation, a named list of actors that write no more.  Without
markers, each restart of a node would lengthen all later messages; see
``core/gc/retired_actors.py``.  ``Messenger`` calls ``shrink`` and ``grow``.

A message has a marker only if its receiver is believed to know the generation.  Markers
are expanded before a received message is used.  Only a client's causal payload can keep
a marker: all nodes that knew its generation may have lost their disks.

Rule: R20, retired actors.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import is_not
from typing import Any, TypeVar

import msgspec

from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.gc.retired_actors import Retired, has_marker
from twisted_kvs.core.versions import Version

from .codec import versions_of
from .forwards import Forward, Forwarded, ForwardGets
from .peer import Delta, PeerAnswer, PeerRequest, Push, Vectors
from .results import Result

_Conversion = Callable[[VersionVector], VersionVector]
_Message = TypeVar("_Message", bound=PeerRequest | PeerAnswer)
_MESSAGE_FIELDS = ("base", "staged", "upto")
_VECTORS_FIELDS = ("vv", "clock", "dropped")
_DELTA_FIELDS = ("base", "claim", "floor")


class UnknownMarker(BadPeerMessage):
    """A message names a generation that this node has yet to learn."""


def shrink(message: _Message, retired: Retired, generation: str) -> _Message:
    """Return a message with the marker of ``generation``, which its receiver knows."""
    if not generation or not retired.knows(generation):
        return message
    pack = partial(retired.pack, generation=generation)
    return _converted(_with_pasts(message, pack), pack, pack)


def grow(message: _Message, retired: Retired) -> _Message:
    """
    Return a received message with its markers expanded.

    :raises UnknownMarker: if a marker outside of a client's payload names a generation
        that is not known here.
    """

    def convert(vector: VersionVector) -> VersionVector:
        full = retired.unpack(vector)
        if has_marker(full):
            raise UnknownMarker(
                "message names a generation of retired actors that is unknown here"
            )
        return full

    if has_marker(set().union(*[one.past for one in versions_of(message)])):
        message = _with_pasts(message, convert)
    return _converted(message, convert, retired.unpack)


def convert_pasts(versions: Sequence[Version], convert: _Conversion) -> list[Version]:
    """Return copies of versions with converted pasts; a batch shares its past."""
    copies, last, past = [], None, EMPTY
    for version in versions:
        if version.past is not last and version.past != last:
            last, past = version.past, convert(version.past)
        copies.append(msgspec.structs.replace(version, past=past))
    return copies


def _with_pasts(message: _Message, convert: _Conversion) -> _Message:
    if versions := versions_of(message):
        changed: dict[str, Any] = {"versions": convert_pasts(versions, convert)}
        if delta := getattr(message, "delta", None):
            changed = {"delta": msgspec.structs.replace(delta, **changed)}
        message = msgspec.structs.replace(message, **changed)
    return message


def _converted(
    message: _Message, convert: _Conversion, convert_payload: _Conversion
) -> _Message:
    if isinstance(message, Push):
        return message  # Fast path: its only vectors are pasts.
    changed = _changes(message, _MESSAGE_FIELDS, convert)
    changed |= _changes(message, ("vector", "early"), convert_payload)
    if isinstance(message, Forward) and message.options.early:
        changed |= _part_changes(message, "options", ("early",), convert_payload)
    if isinstance(message, ForwardGets):
        changes = [_changes(get, ("vector",), convert_payload) for get in message.gets]
        if any(changes):
            changed["gets"] = [
                msgspec.structs.replace(get, **change)
                for get, change in zip(message.gets, changes, strict=True)
            ]
    if isinstance(message, Forwarded):
        results = [one and _result(one, convert_payload) for one in message.results]
        if any(map(is_not, results, message.results)):
            changed["results"] = results
    if isinstance(getattr(message, "vectors", None), Vectors):
        changed |= _part_changes(message, "vectors", _VECTORS_FIELDS, convert)
    if isinstance(getattr(message, "delta", None), Delta):
        changed |= _part_changes(message, "delta", _DELTA_FIELDS, convert)
    if not changed:
        return message
    converted: _Message = msgspec.structs.replace(message, **changed)
    return converted


def _result(result: Result, convert: _Conversion) -> Result:
    payload, changed = result.payload, _changes(result, ("early",), convert)
    vector = convert(payload.vector)
    if vector is not payload.vector:
        changed["payload"] = payload._replace(vector=vector)
    return msgspec.structs.replace(result, **changed) if changed else result


def _changes(
    part: msgspec.Struct, fields: tuple[str, ...], convert: _Conversion
) -> dict[str, Any]:
    changed = {}
    for field in fields:
        vector = getattr(part, field, None)
        if vector:
            converted = convert(vector)
            if converted is not vector:
                changed[field] = converted
    return changed


def _part_changes(
    message: msgspec.Struct, name: str, fields: tuple[str, ...], convert: _Conversion
) -> dict[str, Any]:
    """Like ``_changes``, for the struct in the field ``name`` of a message."""
    part = getattr(message, name)
    changes = _changes(part, fields, convert)
    return {name: msgspec.structs.replace(part, **changes)} if changes else {}
