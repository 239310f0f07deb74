"""
Writes the changes of a mirror at its target, so that a refused key stops no other.

A shop mirrors ``price:``, and is full, because head office has written 30 keys
``price:junk:N`` of 10 kB.  Head office then writes many prices, and deletes the junk.
A batch of writes is atomic.  If one refused price failed its whole call, the mirror
would repeat that call for ever, unless the deletes that make room fit into it too.

So the target writes what fits, deletes first.  It splits a refused batch into halves,
down to single keys.  Its answer names each refused key with the room that it needs.
The mirror goes on, the junk is deleted, and the prices follow
(``mirrors/wanted_keys.py``).

The answer alone is not enough, because it may get lost while the mirror's record, which
stores its progress, has already moved past the keys.  So the target also sets
``has_skipped`` in that record.  A mirror that finds the flag compares the two ends.

``dispatch.answer`` calls ``update`` for each ``Update`` call.

The cases are ``test_deletes_pass_refused_keys`` and
``test_a_lost_answer_names_the_refused_keys`` in ``tests/links/test_checks.py``.  See
``docs/reference/links.md#refused-keys``.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from twisted_kvs.commands.list_chunks import chunk_of
from twisted_kvs.commands.patches import ITEMS_MAX, NO_COLLECTION, Patch
from twisted_kvs.core.crdt.draft import BYTES_MAX
from twisted_kvs.core.errors import (
    BadRequest,
    CapReached,
    NotServing,
    StorageFull,
    TooLarge,
)
from twisted_kvs.core.gc.usage import value_bytes
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.pages.paths import spans_from
from twisted_kvs.links.calls.mirrors import (
    NEVER,
    Change,
    Progress,
    Stored,
    Update,
    Updated,
)
from twisted_kvs.web.messages.kinds import (
    parse_collection_chunk,
    parse_expiries,
    parse_time,
)

from .mirrors import MirrorEnd, batches, decode_value, kind_of_large, spans_of, write_of
from .store import Record

_NO_ROOM, _INVALID = (CapReached, StorageFull), (BadRequest, TooLarge)


async def update(end: MirrorEnd, call: Update) -> Updated:
    """Write the changes that fit and the new record; return what was refused."""
    return await _Updating(end, call).run()


class _Updating:
    """One ``Update``, and what the target has refused of it so far."""

    def __init__(self, end: MirrorEnd, call: Update) -> None:
        self._end, self._call = end, call
        self._record = Record(end.record_key, call.stored.records, call.stored.etag)
        self._names: dict[str, str] = {}
        """The name of each written key."""
        self._new_keys: set[str] | None = None
        """The written keys that had no value; looked up only if room is lacking."""
        self._refused: dict[str, int] = {}
        self._unpatched: list[str] = []
        self._reason = ""

    async def run(self) -> Updated:
        end, call = self._end, self._call
        patches = [change for change in call.changes if change.is_large]
        writes = end.abandoned_parts(call.stored, call.record) + await self._writes()
        *earlier, last = batches(writes)
        if not (earlier or patches):
            with suppress(*_NO_ROOM, *_INVALID):
                return await self._finish(last)
        for batch in *earlier, last:
            await self._write_what_fits(batch)
        for change in patches:
            await self._patch(change)
        return await self._finish([])

    async def _writes(self) -> list[Write]:
        """Return the writes of whole values, after the deletes that make room."""
        end, writes = self._end, list[Write]()
        for change in self._call.changes:
            await end.store.node.runtime.turn.wait_for_time()
            # Skip the delete of a name that is too long here: it has never arrived.
            if not change.is_large and (change.write or end.name_fits(change.name)):
                try:
                    writes.append(write_of(end.key(change.name), change))
                    self._names[writes[-1].key] = change.name
                except _INVALID as error:
                    self._refuse(change.name, error, 0)
        return sorted(writes, key=lambda write: write.value is not None)

    def _refuse(self, name: str, error: Exception, size: int) -> None:
        self._refused[name] = size if isinstance(error, _NO_ROOM) else NEVER
        self._reason = f"{self._end.rule.name}{name:.200}: {error}"
        if isinstance(error, _NO_ROOM):
            self._reason = str(error)  # The same for all keys, so it does not flap.

    async def _write_what_fits(self, writes: list[Write]) -> None:
        """Write a batch; if the target refuses it, then each of its halves."""
        unchanged = self._record.values or [Progress()]
        try:
            self._record = await self._end.write(self._record, unchanged, writes)
        except (*_NO_ROOM, *_INVALID) as error:
            if isinstance(error, _NO_ROOM) and await self._fits_none(writes):
                for write in writes:
                    self._refuse(self._names[write.key], error, _size(write))
            elif len(writes) > 1:
                await self._end.store.node.runtime.turn.wait_for_time()
                await self._write_what_fits(writes[: len(writes) // 2])
                await self._write_what_fits(writes[len(writes) // 2 :])
            elif writes and (value := writes[0].value):
                key = writes[0].key
                self._refuse(self._names[key], error, await self._growth(key, value))
            else:
                raise

    async def _fits_none(self, writes: list[Write]) -> bool:
        """
        Whether these are several new keys, each larger than the room.  To find that out
        by halves would cost a full target two writes for each key.
        """
        if len(writes) < 2 or not all(write.value for write in writes):
            return False
        if self._new_keys is None:
            self._new_keys = await self._find_new_keys()
        if not all(write.key in self._new_keys for write in writes):
            return False
        room = await self._end.store.least_room(for_mirror=True)
        return min(map(_size, writes)) > room.bytes

    async def _find_new_keys(self) -> set[str]:
        store = self._end.store
        with suppress(NotServing):
            # This node may lack a key of the last update, whose overwrite must pass.
            read = await store.read(self._end.record_key, asks_all=True)
            if read.etag == self._record.etag:
                present = await store.etags([*self._names], read.payload)
                return self._names.keys() - present.keys()
        return set()

    async def _growth(self, key: str, value: bytes) -> int:
        """Return by about how many bytes a value would grow the data; at least 1."""
        old = (await self._end.store.read(key)).version
        # A stored collection or list is longer than its items, so it says too little.
        old_value = old.value if old and chunk_of(old.value) is None else None
        old_bytes = value_bytes(key, len(old_value)) if old_value else 0
        return max(value_bytes(key, len(value)) - old_bytes, 1)

    async def _patch(self, change: Change) -> None:
        if not self._end.name_fits(change.name):
            self._unpatched.append(change.name)
            return
        patch = _parse_patch(change)
        try:
            await self._run_patch(change.name, patch)
        except _NO_ROOM as error:
            room = (await self._end.store.least_room(for_mirror=True)).bytes
            self._refuse(change.name, error, min(room + len(change.items), NEVER - 1))
            await self._run_patch(change.name, patch._replace(may_grow=False))

    async def _run_patch(self, name: str, patch: Patch) -> None:
        end = self._end
        while True:
            await end.store.node.runtime.turn.wait_for_time()
            replies = await end.store.run(
                end.on_key(b"KVS.PATCH", name, patch.pack()),
                only_if=(self._record.condition,),
                for_mirror=True,
            )
            if replies == [NO_COLLECTION]:
                self._unpatched.append(name)
                return
            if replies:  # A retried request may have lost its reply; then run it again.
                patch = patch._replace(spans=spans_from(patch.spans, replies[0]))
                if not patch.spans:
                    return

    async def _finish(self, writes: list[Write]) -> Updated:
        progress = self._call.record
        if self._refused or self._unpatched:
            progress = replace(progress, has_skipped=True)
        record = await self._end.write(self._record, [progress], writes)
        stored = Stored(record.values, record.etag)
        return Updated(stored, self._refused, self._reason, self._unpatched)


def _size(write: Write) -> int:
    return value_bytes(write.key, len(write.value or b""))


def _parse_patch(change: Change) -> Patch:
    kind, expires = kind_of_large(change), decode_value(change).expires
    fields = decode_value(Change(change.name, change.items))
    if not (fields.kind and kind.is_collection) or fields.value is msgspec.UNSET:
        raise BadRequest("a patch needs the items of a hash, set or zset")
    if kind_of_large(Change(change.name, change.items)) is not kind:
        raise BadRequest("the items of a patch have another kind than its value")
    text, times = bytes(fields.value), fields.field_expires
    items = parse_collection_chunk(fields.kind, text, BYTES_MAX, offset=0).items
    if len(items) > ITEMS_MAX:
        raise TooLarge(f"a patch has {len(items)} items; the limit is {ITEMS_MAX}")
    return Patch(
        kind,
        spans_of(change),
        items,
        {}
        if times is msgspec.UNSET
        else parse_expiries(fields.kind, bytes(times), items),
        parse_time(expires, "expires") if expires else 0,
    )
