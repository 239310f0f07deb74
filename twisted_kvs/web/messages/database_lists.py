"""
Lists the keys of one Redis database, page by page.  Those of database 0 are stored in
two key ranges, with and without a database marker, and the listing joins them (R35).

Rule: R35, databases and other keys.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from twisted_kvs.core.keys.databases import is_marked, ranges_of
from twisted_kvs.core.messages.requests import RequestOptions
from twisted_kvs.core.messages.results import Listed, Result
from twisted_kvs.core.payload import Payload

from .names import cursor_of

_BETWEEN = "\x1f"
"""A cursor between the two key ranges of database 0: after all keys that are stored
with a database marker, and before all keys that are stored as they are."""


async def list_database(
    look: Callable[[Payload, RequestOptions], Awaitable[Result]],
    payload: Payload,
    options: RequestOptions,
) -> Result:
    """
    Return one page of the keys of a Redis database; ``next`` is an opaque cursor.

    :param look: returns a page of one range.
    """
    wanted = options.selection
    prefixes = ranges_of(wanted.prefix)
    if wanted.after >= _BETWEEN:
        prefixes = prefixes[-1:]
    page = Listed(entries=[], folders=[], next=None, payload=payload)
    for prefix in prefixes:
        room = wanted.limit - len(page.entries) - len(page.folders)
        if page.next is not None or not room:
            page = replace(page, next=page.next or _BETWEEN)
            break
        after = wanted.after if is_marked(wanted.after) == is_marked(prefix) else ""
        selection = replace(wanted, prefix=prefix, after=after, limit=room)
        found = await look(page.payload, replace(options, selection=selection))
        if not isinstance(found, Listed):
            return found
        page = replace(
            found,
            entries=page.entries + found.entries,
            folders=page.folders + found.folders,
            fresh=page.fresh and found.fresh,
        )
    return replace(page, next=page.next and cursor_of(page.next))
