"""
Lists the keys of one Redis database.  The keys of database 0 are stored in two
ranges, with and without a database prefix, and the listing combines both.

Rule: R35, databases and other keys.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from twisted_kvs.core.keys.databases import is_encoded, ranges_of
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.results import Listed, Result
from twisted_kvs.core.payload import Payload

from .names import cursor_of

_BETWEEN = "\x1f"
"""A cursor between the two key ranges of database 0: after all keys that are stored
with a database prefix, and before all keys that are stored as they are."""


async def list_database(
    list_range: Callable[[Payload, RequestOptions], Awaitable[Result]],
    payload: Payload,
    options: RequestOptions,
) -> Result:
    """
    Return one page of the listing of a Redis database; ``next`` is an opaque cursor.

    :param list_range: lists one range.
    """
    query = options.read.selection
    prefixes = ranges_of(query.prefix)
    if query.after >= _BETWEEN:
        prefixes = prefixes[-1:]
    page = Listed(entries=[], folders=[], next=None, payload=payload)
    for prefix in prefixes:
        remaining = query.limit - len(page.entries) - len(page.folders)
        if page.next is not None or not remaining:
            page = replace(page, next=page.next or _BETWEEN)
            break
        after = query.after if is_encoded(query.after) == is_encoded(prefix) else ""
        selection = replace(query, prefix=prefix, after=after, limit=remaining)
        result = await list_range(page.payload, options.with_selection(selection))
        if not isinstance(result, Listed):
            return result
        page = replace(
            result,
            entries=page.entries + result.entries,
            folders=page.folders + result.folders,
            fresh=page.fresh and result.fresh,
        )
    return replace(page, next=page.next and cursor_of(page.next))
