"""Parse the queries of requests that list keys, or the versions of a key."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from twisted_kvs.core.causality import Actor, Dot
from twisted_kvs.core.errors import BadRequest, KVSError
from twisted_kvs.core.messages.exports import ExportOptions
from twisted_kvs.core.messages.losses import LOSSES_MAX, AskLosses
from twisted_kvs.core.messages.requests import (
    DELIMITERS_MAX,
    KEYS_MAX,
    LISTED_MAX,
    Selection,
    WatchOptions,
)

from . import parsing
from .names import after_cursor, database_of, key_in, prefix_in

_EXCLUDED_BY_KEY = frozenset(
    {"prefix", "after", "limit", "delimiter", "delimiters", "conflicts"}
)
_PARAMETERS = (*sorted(_EXCLUDED_BY_KEY), "values", "db", "causal_payload")
_FEED_FLAGS = "values", "all", "hidden", "follow"
_FEED_PARAMETERS = "prefix", "since", *_FEED_FLAGS, "db", "causal_payload"
_EXPORT_PARAMETERS = "prefix", "since", "hidden", "db", "causal_payload"
_BOOLEANS = {"true": True, "false": False}
_DOT = re.compile(r"([!-~]+#[0-9a-f]{16}):([1-9][0-9]{0,14})")


def parse_selection(query: bytes) -> tuple[Selection, str]:
    """
    Parse the query of ``GET /v1/keys``: the keys to list, and the causal payload.

    :raises BadRequest: if a parameter is unknown, repeated or invalid.
    :raises TooLarge: if a parameter is longer than a key can be.
    """
    database, pairs = _pairs(query)
    keys = [value for name, value in pairs if name == "key"]
    fields = parsing.by_name(
        [pair for pair in pairs if pair[0] != "key"], (*_PARAMETERS, "key")
    )
    payload = fields.get("causal_payload", "")
    values = _boolean(fields, "values")
    if keys:
        excluded = _EXCLUDED_BY_KEY & fields.keys()
        if excluded:
            raise BadRequest(f"key and {min(excluded)} exclude each other")
        if len(keys) > KEYS_MAX:
            raise BadRequest(f"key is given {len(keys)} times; the limit is {KEYS_MAX}")
        keys = [_to_stored("key", key_in, database, key) for key in keys]
        return Selection(keys=tuple(keys), values=values), payload
    prefix = _to_stored("prefix", prefix_in, database, fields.get("prefix", ""))
    after = fields.get("after", "")
    if database is None:
        after = _to_stored("after", prefix_in, None, after)
    else:
        after = after_cursor(after)
    limit = fields.get("limit", "100")
    number = int(limit) if re.fullmatch("[0-9]{1,4}", limit) else 0
    if not 1 <= number <= LISTED_MAX:
        raise BadRequest(f"limit must be a number from 1 to {LISTED_MAX}")
    selection = Selection(
        prefix=prefix,
        after=after,
        limit=number,
        delimiter=_delimiters(fields, ascii_only=database is not None),
        values=values,
        conflicts=_boolean(fields, "conflicts", default="false"),
    )
    return selection, payload


def parse_losses(query: bytes) -> AskLosses:
    """Parse the query of ``GET /kvs/conflicts``; raise as ``parse_selection`` does."""
    fields = parsing.by_name(_pairs(query)[1], ("prefix", "key", "limit", "db"))
    selection, _ = parse_selection(query)
    limit = selection.limit if "limit" in fields else LOSSES_MAX
    return AskLosses(selection.keys, selection.prefix, limit)


def _delimiters(fields: Mapping[str, str], *, ascii_only: bool) -> str:
    """Return the characters that end a folder."""
    single, several = fields.get("delimiter"), fields.get("delimiters")
    if single is not None and several is not None:
        raise BadRequest("delimiter and delimiters exclude each other")
    if single is not None and len(single) != 1:
        raise BadRequest("delimiter must be one character, such as /")
    if several is not None and not 1 <= len(several) <= DELIMITERS_MAX:
        raise BadRequest(
            f"delimiters must be 1 to {DELIMITERS_MAX} characters, such as /:"
        )
    characters = single or several or ""
    if ascii_only and not all("\0" < each < "\x80" for each in characters):
        raise BadRequest("with db, a delimiter must be a character of ASCII, such as /")
    return characters


def parse_watch_options(query: bytes) -> tuple[WatchOptions, bool, str]:
    """
    Parse the query of ``GET /v1/watch``.

    :returns: the options, whether the stream ends when the reader has caught up, and
        the causal payload.
    :raises BadRequest: if a parameter is unknown, repeated or invalid.
    :raises TooLarge: if the prefix is longer than a key can be.
    """
    database, pairs = _pairs(query)
    fields = parsing.by_name(pairs, _FEED_PARAMETERS)
    watch_options = WatchOptions(
        prefix=_to_stored("prefix", prefix_in, database, fields.get("prefix", "")),
        since=fields.get("since", ""),
        values=_boolean(fields, "values"),
        all=_boolean(fields, "all", default="false"),
        hidden=_boolean(fields, "hidden") or fields.get("all") != "true",
    )
    should_end = not _boolean(fields, "follow")
    return watch_options, should_end, fields.get("causal_payload", "")


def parse_export_options(query: bytes) -> tuple[ExportOptions, str]:
    """
    Parse the query of ``GET /v1/export``: what to save, and the causal payload.

    :raises KVSError: as ``parse_watch_options`` does.
    """
    database, pairs = _pairs(query)
    fields = parsing.by_name(pairs, _EXPORT_PARAMETERS)
    options = ExportOptions(
        prefix=_to_stored("prefix", prefix_in, database, fields.get("prefix", "")),
        since=fields.get("since", ""),
        hidden=_boolean(fields, "hidden"),
    )
    return options, fields.get("causal_payload", "")


def _boolean(fields: Mapping[str, str], name: str, *, default: str = "true") -> bool:
    value = _BOOLEANS.get(fields.get(name, default))
    if value is None:
        raise BadRequest(f"{name} must be true or false")
    return value


def listed_names(query: bytes) -> list[str]:
    """
    Return the keys and prefixes that the query of a listing or feed names.

    The client's access token must allow all of them.

    :returns: if the query names none, the empty prefix, which stands for all keys.
    :raises BadRequest: if the query is invalid.
    """
    database, pairs = _pairs(query)
    names = [value for name, value in pairs if name in ("key", "prefix")] or [""]
    return names if database is None else [prefix_in(database, one) for one in names]


def _pairs(query: bytes) -> tuple[int | None, list[tuple[str, str]]]:
    """Return the database that a query names, and all of its parameters."""
    if not query:
        return None, []
    database, fields_max = database_of(query), KEYS_MAX + len(_PARAMETERS)
    any_bytes = database is not None
    pairs = parsing.parse_pairs(query, fields_max=fields_max, any_bytes=any_bytes)
    return database, pairs


def _to_stored(
    name: str,
    convert: Callable[[int | None, str], str],
    database: int | None,
    text: str,
) -> str:
    """
    Convert a key or prefix parameter to its stored form; errors name the parameter.
    """
    try:
        return convert(database, text)
    except KVSError as error:
        raise type(error)(f"{name}: {error}") from None


def parse_dot(name: str) -> Dot:
    """
    Parse a dot from the text that a client sends.

    :raises BadRequest: if it cannot be the dot of a write.
    """
    match = _DOT.fullmatch(name)
    if match is None:
        raise BadRequest(
            "dot must be the KVS-Dot of a write, with # sent as %23, such as "
            "10.0.0.21:8080%230123456789abcdef:17"
        )
    return Actor(match[1]), int(match[2])
