"""
Parse and check the input of clients: pure functions from bytes to values.

Invariant: nothing is guessed.  Ambiguous input is refused: a broken escape, invalid
UTF-8, a field with two different values.  A value is returned as JSON text, and every
client that reads the key gets this text.

Cases that the API specification leaves open: an empty body has no fields, whatever its
type.  ``val`` is read from the body only, because URLs end up in logs.  A body or query
has at most ``FIELDS_MAX`` fields.  The object in a body has no duplicate names.
"""

from __future__ import annotations

import re
from binascii import a2b_qp
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import accumulate
from typing import TypeAlias

import msgspec

from twisted_kvs.core.errors import BadRequest, TooLarge, UnsupportedBody
from twisted_kvs.core.keys.validation import check_key
from twisted_kvs.core.values import (
    MEDIA_TYPE_MAX,
    STORED_BYTES_MAX,
    VALUE_BYTES_MAX,
    Binary,
    check_size,
    pack,
)

FIELDS_MAX = 100
"""Limit for the number of fields in a form, a query or the JSON object of a body."""
JSON_BRACKETS_MAX = 2_000_000
"""Limit for the brackets and braces of a body, without the innermost pairs.  Checking
the depth of this many takes 0.1 s."""
JSON_DEPTH_MAX = 100
"""Limit for nested arrays and objects, not counting the body's own object."""

Fields: TypeAlias = Mapping[str, str | msgspec.Raw]
"""The fields of a body by name: text from a form, or JSON text as received."""

KEY_PATH = b"/kv-store/"
"""Prefix of the paths of keys."""
FORM = b"application/x-www-form-urlencoded"
_PERCENT = ord("%")
"""``%`` as an integer, for fast ``in`` tests: ``b"%" in text`` is slower, because
Python first tries the operand as an integer and discards a ``TypeError``."""
_BAD_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_MEDIA_TYPE = re.compile(f"[ -~]{{1,{MEDIA_TYPE_MAX}}}")
_UTF_8 = frozenset({b"utf-8", b"utf8"})

_MEMBERS = msgspec.json.Decoder(dict[str, msgspec.Raw])
_TEXT = msgspec.json.Decoder(str)
_TEXT_OR_NULL = msgspec.json.Decoder(str | None)
_MEMBER = re.compile(rb'\s*[{,]\s*("(?:[^"\\]|\\.)*+")\s*:\s*')
_OBJECT_END = re.compile(rb"\s*(?:\{\s*)?\}\s*\Z")
_NOT_STRUCTURE = bytes(set(range(256)) - set(b'"[]{}'))
_BRACKETS = bytes.maketrans(b"{}", b"[]")
# The change in depth, as signed bytes.
_DEPTH_CHANGES = bytes.maketrans(b"[]", b"\x01\xff")
_BRACKETS_AT_ONCE = 2**16


def parse_path(path: bytes, prefix: bytes = KEY_PATH) -> str:
    """
    Return the key in a request's path, or a reserved name such as ``update_view``.

    It is percent-decoded once; slashes, dots and empty segments are part of the key.

    :param path: as received, without the query.
    :param prefix: what the path begins with.
    :raises BadRequest: if the key is empty, badly escaped, not UTF-8, or contains
        control characters.
    :raises TooLarge: if it has more than ``KEY_CODE_POINTS_MAX`` code points.
    """
    try:
        return check_key(percent_decoded(path[len(prefix) :]).decode())
    except UnicodeDecodeError:
        raise BadRequest("the key is not valid UTF-8") from None


def percent_decoded(text: bytes) -> bytes:
    """
    Return text with its percent-encoding decoded once.

    :raises BadRequest: if a ``%`` is not followed by two hexadecimal digits.
    """
    if _PERCENT not in text:
        return text
    if _BAD_ESCAPE.search(text):
        raise BadRequest(
            "wrong percent-encoding: % must be followed by two hexadecimal digits"
        )
    # Quoted-printable differs only in its escape character, and is decoded in C: 1 MiB
    # takes milliseconds, while urllib would block the reactor for a third of a second.
    return a2b_qp(text.replace(b"=", b"%3D").replace(b"%", b"="))


def parse_form(text: bytes) -> dict[str, str]:
    """
    Read ``application/x-www-form-urlencoded`` text from a body or a query.

    :returns: the fields by name; a field without ``=`` is empty.
    :raises BadRequest: if the text is badly escaped, not UTF-8, has too many fields, or
        has a field with two different values.
    """
    fields: dict[str, str] = {}
    for name, value in parse_pairs(text):
        if fields.setdefault(name, value) != value:
            raise BadRequest("a field is given twice with different values")
    return fields


def parse_pairs(
    text: bytes, *, fields_max: int = FIELDS_MAX, any_bytes: bool = False
) -> list[tuple[str, str]]:
    """
    Read a form or a query in which fields may be repeated.

    :param any_bytes: whether bytes that are no UTF-8 become lone surrogates.
    :raises BadRequest: if the text is badly escaped, not UTF-8, or has too many fields.
    """
    if text.count(b"&") >= fields_max:
        raise BadRequest(f"too many fields; the limit is {fields_max}")
    pairs = []
    has_escapes = _PERCENT in text
    errors = "surrogateescape" if any_bytes else "strict"
    for pair in text.replace(b"+", b" ").split(b"&"):
        name, _, value = pair.partition(b"=")
        if has_escapes:
            name, value = percent_decoded(name), percent_decoded(value)
        try:
            pairs.append((name.decode(), value.decode(errors=errors)))
        except UnicodeDecodeError:
            raise BadRequest("a field is not valid UTF-8") from None
    return pairs


def parse_query(text: bytes, *allowed: str) -> dict[str, str]:
    """
    Read the query of a path under ``/v1/``, where no parameter is ignored.

    :raises BadRequest: if a parameter is repeated or is not in ``allowed``, or as
        ``parse_form`` does.
    """
    return by_name(parse_pairs(text), allowed) if text else {}


def parse_group(query: bytes, groups: range) -> int | None:
    """
    Return the query parameter ``group``; None if there is none.

    :param groups: the groups for which the port answers.
    :raises BadRequest: if the parameter names another group.
    """
    number = parse_form(query).get("group")
    if number is not None and number not in map(str, groups):
        expected = f"{groups[0]}, the only group at this port"
        if len(groups) > 1:
            expected = f"{groups[0]} to {groups[-1]}"
        raise BadRequest(f"group: got {number[:20]!r}, expected {expected}")
    return None if number is None else int(number)


def by_name(pairs: list[tuple[str, str]], allowed: Iterable[str]) -> dict[str, str]:
    """
    Return query parameters by name.

    :raises BadRequest: if a parameter is repeated, or is not in ``allowed``.
    """
    for name, _ in pairs:
        if name not in allowed:
            raise BadRequest(
                f"unknown query parameter {name!r}; "
                f"expected {' or '.join(allowed) or 'none'}"
            )
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise BadRequest("a query parameter is given twice")
    return fields


def parse_json(
    text: bytes, *, depth_max: int | None = JSON_DEPTH_MAX, subject: str = "the body"
) -> dict[str, msgspec.Raw]:
    """
    Read a JSON object.

    :param depth_max: limit for nested arrays and objects inside of it; None if the
        caller has checked it.
    :param subject: what error messages call the text.
    :returns: its members by name, as the JSON text received: valid UTF-8 without lone
        surrogates, nested at most ``depth_max`` deep.
    :raises BadRequest: if the text is anything else, or has a duplicate name.
    """
    if not text.isascii():
        try:
            text.decode()
        except UnicodeDecodeError:
            raise _unreadable(text, f"{subject} is not valid UTF-8") from None
    # Check the depth first, because the decoder recurses.
    if depth_max is not None:
        for _ in check_nesting(text, depth_max, brackets_max=JSON_BRACKETS_MAX):
            pass
    try:
        members = _MEMBERS.decode(text)
    except msgspec.DecodeError as error:
        raise _unreadable(text, f"{subject} is not a JSON object: {error}") from None
    if len(members) > FIELDS_MAX:
        raise BadRequest(f"too many fields; the limit is {FIELDS_MAX}")
    if not _has_unique_names(text, members):
        raise BadRequest("the JSON object has two members with the same name")
    return members


def _unreadable(text: bytes, why: str) -> BadRequest:
    """
    Return the error for invalid JSON, with a hint if it looks like gzip or UTF-16.
    """
    if text.startswith(b"\x1f\x8b"):
        why += "; it is compressed, so unpack it"
    elif text.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) or b"\0" in text[:2]:
        why += "; it is UTF-16, so convert it to UTF-8"
    return BadRequest(why)


def parse_body(
    text: bytes,
    *,
    content_type: bytes | None,
    content_encoding: bytes | None,
    depth_max: int = JSON_DEPTH_MAX,
    json_only: bool = False,
) -> Fields:
    """
    Return the fields of a request's body.

    :param content_type: the header; without it the body is a form.
    :param content_encoding: the header; only ``identity`` is supported.
    :param json_only: whether ``content_type`` must be ``application/json``.
    :raises UnsupportedBody: if the type, charset or encoding is not supported.
    :raises BadRequest: if the body does not match its type.
    """
    # Editors write a byte order mark at the beginning of a file.
    text = text.removeprefix(BOM_UTF8)
    if not (text or json_only):
        return {}
    kind = parse_type(content_type or FORM, content_encoding)
    if kind == b"application/json":
        return parse_json(text, depth_max=depth_max)
    if kind == FORM and not json_only:
        if text.lstrip().startswith(b"{"):
            raise BadRequest(
                "the body is read as a form; send JSON with the header "
                "Content-Type: application/json"
            )
        return parse_form(text)
    expected = (
        "application/json" if json_only else f"{FORM.decode()} or application/json"
    )
    raise UnsupportedBody(f"this Content-Type is not supported; use {expected}")


@lru_cache(maxsize=100)
def parse_type(content_type: bytes, content_encoding: bytes | None) -> bytes:
    """
    Return the media type of a text body, in lower case and without parameters.

    :raises UnsupportedBody: if the charset or the encoding is not supported.
    """
    _check_encoding(content_encoding)
    kind, _, parameters = content_type.partition(b";")
    for parameter in parameters.split(b";") if parameters else ():
        name, _, charset = parameter.partition(b"=")
        charset = charset.strip().strip(b'"').lower()
        if name.strip().lower() == b"charset" and charset not in _UTF_8:
            raise UnsupportedBody("this charset is not supported; send UTF-8")
    return kind.strip().lower()


def text_field(fields: Fields, name: str) -> str:
    """
    Return a text field; empty if it is missing or null.

    :raises BadRequest: if it is any other JSON than a string.
    """
    field = fields.get(name, "")
    if isinstance(field, str):
        return field
    try:
        return _TEXT_OR_NULL.decode(field) or ""
    except msgspec.ValidationError:
        raise BadRequest(f"{name} must be a string") from None


def value_field(fields: Fields, *, bytes_max: int) -> bytes:
    """
    Return ``val`` as JSON text in UTF-8.

    :param bytes_max: limit for a string without quotes and escapes, or for the JSON
        text of any other value.
    :raises BadRequest: if ``val`` is missing.
    :raises TooLarge: if it exceeds ``bytes_max``, or if its JSON text exceeds
        ``STORED_BYTES_MAX``.
    """
    field = fields.get("val")
    if field is None:
        raise BadRequest("val is missing; the body must contain the value as val")
    text = msgspec.json.encode(field) if isinstance(field, str) else bytes(field)
    return check_value(text, "val", bytes_max=bytes_max)


def check_value(text: bytes, name: str, *, bytes_max: int) -> bytes:
    """
    Return a value, which is JSON text, if it is not too large.

    :param name: the field's name, for the error message.
    :raises TooLarge: as ``value_field`` does.
    """
    length = len(text)
    if length > bytes_max and text.startswith(b'"'):
        # Decode the string only if it is still too long without its quotes: an escape
        # is never shorter than its character.
        length -= 2
        if length > bytes_max:
            length = len(_TEXT.decode(text).encode())
    if length > bytes_max:
        raise TooLarge(f"{name} has {length} bytes; the limit is {bytes_max}")
    if len(text) > STORED_BYTES_MAX:
        raise TooLarge(
            f"{name} has {len(text)} bytes as JSON; the limit is {STORED_BYTES_MAX}"
        )
    return text


def one_payload(in_body: str, elsewhere: Iterable[str], *, bytes_max: int) -> str:
    """
    Return the causal payload of a request; empty if there is none.

    :param elsewhere: the payloads in headers and query.
    :param bytes_max: limit for each payload in ``elsewhere``.
    :raises TooLarge: if one of them exceeds it.
    :raises BadRequest: if the request has two different payloads.
    """
    payload = in_body
    for other in elsewhere:
        if len(other) > bytes_max:
            raise TooLarge(
                f"causal_payload has {len(other)} characters; the limit in a header or "
                f"a query is {bytes_max}, so send it in the body"
            )
        if other and payload and other != payload:
            raise BadRequest("causal_payload is given twice with different values")
        payload = other or payload
    return payload


def check_nesting(
    text: bytes, depth_max: int = JSON_DEPTH_MAX, *, brackets_max: int | None = None
) -> Iterator[None]:
    """
    Check that the arrays and objects within a client's JSON object are not nested too
    deeply.

    :param brackets_max: limit for brackets and braces, without the innermost ones.
    :returns: an iterator that does the check, and yields every few milliseconds so that
        the caller can let the reactor run; for a short text it never yields.
    :raises BadRequest: if the nesting is too deep, or there are too many brackets.
    """
    # The check is exact for valid JSON, and for invalid JSON up to its first error.
    if text.count(b"[") + text.count(b"{") <= depth_max + 1:
        return
    bare = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Drop adjacent quotes, to split less; the same text stays inside strings.
    bare = bare.translate(None, _NOT_STRUCTURE).replace(b'""', b"")
    bare = b"".join(bare.split(b'"')[::2]).translate(_BRACKETS)
    # Drop the innermost pairs, which are the majority; this lowers the depth by one.
    changes = memoryview(bare.replace(b"[]", b"").translate(_DEPTH_CHANGES)).cast("b")
    if brackets_max is not None and len(changes) > brackets_max:
        raise BadRequest(
            f"the JSON has more than {brackets_max // 2} arrays and objects that "
            "contain others"
        )
    depth = 1
    # Count in slices, to find excessive depth early.  Count in C, or hundreds of
    # thousands of brackets would block the reactor.
    for at in range(0, len(changes), _BRACKETS_AT_ONCE):
        if at:
            yield
        depths = list(accumulate(changes[at : at + _BRACKETS_AT_ONCE], initial=depth))
        if max(depths) > depth_max + 1:
            raise BadRequest(
                f"the JSON is nested too deeply; the limit is {depth_max} levels"
            )
        depth = depths[-1]


def _has_unique_names(text: bytes, members: Mapping[str, msgspec.Raw]) -> bool:
    # Of duplicate names the decoder keeps the last member.  So step through the text,
    # skipping each decoded value; this reaches the end only if no member was dropped.
    # Counting colons is a quicker check: each member has one, even if it was dropped.
    extra_colons = text.count(b":") - len(members)
    if not extra_colons or extra_colons == b"".join(members.values()).count(b":"):
        return True
    at = 0
    seen: set[str] = set()
    while member := _MEMBER.match(text, at):
        name = _TEXT.decode(member[1])
        value = bytes(members[name])
        if name in seen or not text.startswith(value, member.end()):
            return False
        seen.add(name)
        at = member.end() + len(value)
    return _OBJECT_END.match(text, at) is not None


def binary_value(
    content: bytes,
    *,
    content_type: bytes | None,
    content_encoding: bytes | None,
    bytes_max: int | None,
) -> bytes:
    """
    Return a binary value as it is stored.

    :param content_type: the header; kept as the media type.
    :param content_encoding: the header; only ``identity`` is supported.
    :param bytes_max: the size limit; None means ``VALUE_BYTES_MAX``, for a value that a
        cluster has already stored.
    :raises BadRequest: if the media type is longer than ``MEDIA_TYPE_MAX`` characters.
    :raises TooLarge: if the content exceeds ``bytes_max``.
    :raises UnsupportedBody: if it is compressed.
    """
    _check_encoding(content_encoding)
    media_type = (content_type or b"application/octet-stream").decode("latin-1")
    if not _MEDIA_TYPE.fullmatch(media_type):
        raise BadRequest(
            f"Content-Type must have 1 to {MEDIA_TYPE_MAX} visible ASCII characters"
        )
    check_size(len(content), VALUE_BYTES_MAX if bytes_max is None else bytes_max)
    return pack(Binary(media_type, content))


def _check_encoding(header: bytes | None) -> None:
    if header and header.strip().lower() != b"identity":
        raise UnsupportedBody(
            "compressed bodies are not supported; send the body without "
            "Content-Encoding"
        )
