"""
Key listings and bulk loads across all groups of a machine.

Invariant: a merged page of a listing leaves out no key up to its ``next``.  It shows a
snapshot of each group, but these snapshots are taken at different moments.

Rule: G6, several keys.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from twisted_kvs.core.errors import Overloaded, TooLarge
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Hidden, Operation, Selection, Write
from twisted_kvs.core.messages.results import Entry, Listed, Rejected
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.queries.listing import KEYS_TOO_LARGE, PAGE_BYTES_MAX
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.request import SEVERAL_KEYS
from twisted_kvs.slots import SlotRange, slot_of_key
from twisted_kvs.web.bulk.target import BatchResult, NodeTarget

from .catalogs import spread_libraries
from .connections import GroupConnections, Procedure, gather
from .parts import GroupParts

_T = TypeVar("_T")


class LoadedBatch(NamedTuple):
    """One batch of a bulk load for one group, with that group's causal payload."""

    token: str
    """The encoded causal payload."""
    writes: tuple[Write, ...]
    hidden: dict[str, tuple[Hidden, ...]]
    name: str


LIST_KEYS: Procedure[tuple[str, RequestOptions], tuple[Listed, str]] = Procedure(
    "look", tuple[str, RequestOptions], tuple[Listed, str]
)
LOAD: Procedure[LoadedBatch, tuple[BatchResult, str, bool]] = Procedure(
    "load", LoadedBatch, tuple[BatchResult, str, bool]
)
IMPORT: Procedure[tuple[Library, bool], bool] = Procedure(
    "import", tuple[Library, bool], bool
)


def serve_lists(connections: GroupConnections, node: NodeApi) -> None:
    """Let all processes list and load the keys of this group."""

    async def list_keys(argument: tuple[str, RequestOptions]) -> tuple[Listed, str]:
        encoded, options = argument
        payload = node.payloads.decode(encoded)
        listing = await node.reads.route_read(
            Operation.KEYS, SEVERAL_KEYS, payload, options
        )
        if isinstance(listing, Rejected):
            raise listing.error
        assert isinstance(listing, Listed), listing
        return replace(listing, payload=EMPTY_PAYLOAD), node.tokens.encode(
            listing.payload
        )

    async def load(batch: LoadedBatch) -> tuple[BatchResult, str, bool]:
        assert all(connections.slot_range.has(write.key) for write in batch.writes)
        target = NodeTarget(node, node.payloads.decode(batch.token))
        written = await target.change(batch.writes, batch.hidden, batch.name)
        return written, target.token(), target.stale

    async def import_(argument: tuple[Library, bool]) -> bool:
        is_stored = await NodeTarget(node, EMPTY_PAYLOAD).put_library(*argument)
        await spread_libraries(connections, node)
        return is_stored

    connections.serve(IMPORT, import_)
    connections.serve(LIST_KEYS, list_keys)
    connections.serve(LOAD, load)


class AllGroups:
    """
    Runs one listing or bulk load across all groups, and tracks its causal payload.
    """

    def __init__(
        self,
        connections: GroupConnections,
        parts: GroupParts,
        tokens: Sequence[str],
        client_left: Callable[[], bool],
    ) -> None:
        """:raises KVSError: if a causal payload is invalid, or has too many groups."""
        self._connections, self._parts = connections, parts
        self._payloads, self._client_left = parts.split_payloads(tokens), client_left
        self.stale = False

    def token(self) -> str:
        return self._parts.combine(self._payloads)

    def _advance(self, group: int, sent: str, received: str) -> None:
        if (current := self._payloads.get(group, "")) != sent:
            # Join both payloads: another batch of the load was answered meanwhile.
            both = [self._parts.combine({group: part}) for part in (current, received)]
            received = self._parts.split_payloads(both).get(group, "")
        self._payloads[group] = received or current

    async def list_page(self, options: RequestOptions) -> Listed:
        """
        Return a page of keys merged from the groups.  Afterwards ``token`` returns the
        causal payload for it.
        """
        selection, slot_range = options.read.selection, self._connections.slot_range
        queries = dict.fromkeys(range(slot_range.groups), options)
        if selection.keys:
            queries = {
                group: options.with_selection(replace(selection, keys=keys))
                for group, keys in _by_group(slot_range, selection.keys, str).items()
            }
        sent = {group: self._payloads.get(group, "") for group in queries}
        calls = [
            self._connections.call(n, LIST_KEYS, (sent[n], queries[n])) for n in queries
        ]
        results = dict(zip(queries, await gather(calls), strict=True))
        for group, (_, encoded) in results.items():
            self._advance(group, sent[group], encoded)
        page = merge_pages([page for page, _ in results.values()], selection)
        self.stale |= not page.fresh
        return page

    def divide(self, writes: tuple[Write, ...]) -> Iterable[tuple[Write, ...]]:
        slot_range = self._connections.slot_range
        return _by_group(slot_range, writes, lambda write: write.key).values()

    async def change(
        self,
        writes: tuple[Write, ...],
        hidden: Mapping[str, tuple[Hidden, ...]],
        name: str,
    ) -> BatchResult:
        if self._client_left():
            raise Overloaded("the client no longer waits")
        group = self._connections.slot_range.owner(slot_of_key(writes[0].key))
        batch = LoadedBatch(self._payloads.get(group, ""), writes, dict(hidden), name)
        written, encoded, stale = await self._connections.call(group, LOAD, batch)
        self._advance(group, batch.token, encoded)
        self.stale |= stale
        return written

    async def put_library(self, library: Library, only_new: bool) -> bool:
        own = self._connections.slot_range.number
        return await self._connections.call(own, IMPORT, (library, only_new))


def _by_group(
    slot_range: SlotRange, items: Iterable[_T], key_of: Callable[[_T], str]
) -> dict[int, tuple[_T, ...]]:
    by_group = defaultdict(list)
    for item in items:
        by_group[slot_range.owner(slot_of_key(key_of(item)))].append(item)
    return {group: tuple(members) for group, members in by_group.items()}


def merge_pages(pages: Sequence[Listed], selection: Selection) -> Listed:
    """
    Merge the groups' pages of a listing into one page.

    :raises TooLarge: if the client has named the keys, and they do not fit into a page.
    """
    entries = {entry.key: entry for page in pages for entry in page.entries}
    folders = {folder for page in pages for folder in page.folders}
    # Beyond the end of its page, a group may have keys that it has left out.
    last = min((page.next for page in pages if page.next is not None), default=None)
    if last is not None:
        # End at the folder if ``last`` is in one that another group lists; ``last`` may
        # be a deleted key.
        last = next(filter(last.startswith, folders), last)
    names = selection.keys or sorted(
        name for name in {*entries, *folders} if last is None or name <= last
    )
    bytes_left = PAGE_BYTES_MAX
    for at, name in enumerate(names):
        bytes_left -= len(name) + len(entries.get(name, Entry(name)).value or b"")
        if selection.keys and at and bytes_left < 0:
            raise TooLarge(KEYS_TOO_LARGE)
        if not selection.keys and at and (bytes_left < 0 or at == selection.limit):
            names, last = names[:at], names[at - 1]
            break
    ages = [page.staleness_s for page in pages if page.staleness_s is not None]
    return Listed(
        entries=[entries[name] for name in names if name in entries],
        folders=[name for name in names if name in folders],
        next=last,
        payload=EMPTY_PAYLOAD,
        fresh=all(page.fresh for page in pages),
        staleness_s=max(ages, default=None),
    )
