"""
Adds a batch to a queue's target list, and then removes it from the source list.

Elements enter a list on the left and leave it on the right, as with Celery.  They stay
at the source until the target has them.  Each end has a record of its last batch, in
the hash ``~link:queue:SHOP:RULE``, which changes atomically with the list.  Here ``a``
has arrived as batch 1, and the shop runs ``LPUSH orders b c``::

                      shop (source)                head office (target)
                      list   record                list    record
    before            c b    batch 1               a       batch 1
    offer             c b    batch 1, batch 2      a       batch 1
    accept            c b    batch 1, batch 2      c b a   batch 2
    the next offer           batch 2               c b a   batch 2

After ``offer``, the shop's record has these two values (with shortened ids)::

    {"id": "26a9", "number": 1, "total": 1}
    {"id": "809b", "number": 2, "total": 3, "parent": "26a9",
     "digests": ["eMda7hLqz1WrSwEg", "2t4YA2uLMMmviZTl"]}

``total`` counts the elements of all batches so far.  ``accept`` adds a batch only if
its ``parent`` is the target's last batch, so a repeated request adds nothing.
``digests`` has the hashes of ``b`` and ``c``, and marks the batch as unconfirmed: the
source has offered it, and still has its elements.

The source cannot simply pop two elements when the batch has arrived.  Celery puts tasks
back with ``RPUSH``, so two pops could lose such tasks, and ``b`` and ``c`` would travel
again.  So the source searches its list for the digests, and uses ``LREM``.

``dispatch.answer`` calls ``QueueEnd`` for the calls of ``links/shop/queues.py``.
``test_an_element_pushed_past_a_batch`` in ``links/test_queues.py`` plays such an
``RPUSH``.  See ``docs/reference/links.md#queues``.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from dataclasses import dataclass
from itertools import accumulate, chain
from math import isqrt

from msgspec.structs import replace

from twisted_kvs.core.errors import CapReached, NotServing, TooLarge
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.ends import ROLES
from twisted_kvs.links.calls.queues import (
    BYTES_MAX,
    ELEMENTS_MAX,
    Accept,
    Batch,
    Confirm,
    LastReceived,
    Offer,
    Offered,
    WouldAccept,
)

from .store import Command, LinkStore, Record, fields_of, record_key

UNCONFIRMED_MAX = 8
"""Limit for the unconfirmed batches.  If an older batch still arrives, the queue waits
for an operator."""
ROW_BYTES = 200
"""About the most that an element takes in the store, beside its content and its list's
name."""


@dataclass(frozen=True)
class QueueEnd:
    """The list of one queue in this cluster."""

    store: LinkStore
    shop: str
    """The name of the shop if this cluster is its head office; else empty."""
    rule: Rule

    def _on_list(self, command: bytes, *words: bytes) -> Command:
        return self.rule.db, [command, self.rule.name_at(self.shop), *words]

    async def _load(self) -> Record[Batch]:
        return await self.store.record(record_key("queue", self.shop, self.rule), Batch)

    async def _save(
        self, record: Record[Batch], batches: list[Batch], *commands: Command
    ) -> None:
        """Replace the record and run commands, unless the record has changed."""
        key, fields = record.key.encode(), chain(*fields_of(batches).items())
        await self.store.run(
            *commands,
            (0, [b"DEL", key]),
            (0, [b"HSET", key, *fields]),
            only_if=(record.condition,),
        )

    # The source.

    async def offer(self, call: Offer) -> Offered:
        received = _latest(call.received)
        ids, removed = {one.id for one in received}, list[int]()
        while True:
            record = await self._load()
            sent = _latest([one for one in record.values if not one.digests])
            unconfirmed = [one for one in record.values if one.number > sent[0].number]
            if arrived := next((one for one in unconfirmed if one.id in ids), None):
                removed = await self._remove(record, arrived)
            elif last := next((one for one in sent if one.id in ids), None):
                call = replace(
                    call, count_max=_likely_count(call, removed, unconfirmed)
                )
                return await self._offer_oldest(record, last, unconfirmed, call)
            elif call.overrides == sent[0].id:
                await self._save(record, [_resumed(sent[0], received[0])])
            else:
                waiting, oldest = await self._peek(record, 0, 1)
                digests = [*map(_digest, oldest)]
                return Offered(waiting, conflict=replace(sent[0], digests=digests))

    async def confirm(self, call: Confirm) -> Offered:
        record, ids = await self._load(), {one.id for one in _latest(call.received)}
        sent = _latest([one for one in record.values if not one.digests])
        unconfirmed = [one for one in record.values if one.number > sent[0].number]
        if arrived := next((one for one in unconfirmed if one.id in ids), None):
            await self._remove(record, arrived)
            return Offered(0)
        conflict = None if any(one.id in ids for one in sent) else sent[0]
        return Offered(0, is_repeat=bool(unconfirmed), conflict=conflict)

    async def _remove(self, record: Record[Batch], arrived: Batch) -> list[int]:
        """Confirm a batch that has arrived; remove its elements, return their sizes."""
        elements = await self._find(record, arrived)
        removals = [self._on_list(b"LREM", b"-1", element) for element in elements]
        await self._save(record, [replace(arrived, digests=[])], *removals)
        return [*map(len, elements)]

    async def _offer_oldest(
        self, record: Record[Batch], last: Batch, unconfirmed: list[Batch], call: Offer
    ) -> Offered:
        """Offer the oldest elements, in their unconfirmed batch or in a new batch."""
        waiting, elements = await self._peek(record, 0, call.count_max)
        if not elements:
            return Offered(0)
        bytes_max = min(call.bytes_max, BYTES_MAX)
        fit_count = sum(size <= bytes_max for size in accumulate(map(len, elements)))
        digests = [*map(_digest, elements[: fit_count or 1])]
        for batch in unconfirmed:
            count = len(batch.digests)
            if batch.parent == last.id and batch.digests == digests[:count]:
                break
        else:
            count, name = len(digests), _new_id(call, last, digests)
            number, total = last.number + 1, last.total + count
            batch = Batch(name, number, total, last.id, digests, last.given_up)
            await self._save(record, [last, *unconfirmed[1 - UNCONFIRMED_MAX :], batch])
        batch = replace(batch, digests=[])
        elements = [] if batch.id == call.refused else elements[:count]
        # A batch from an earlier run of this same call is no repeat: the link has not
        # got that answer whole, so it has sent the batch to no target.
        is_repeat = any(not one.id.startswith(_stem(call)) for one in unconfirmed)
        return Offered(waiting, batch, elements, is_repeat=is_repeat)

    async def _peek(
        self, record: Record[Batch], skip: int, count: int
    ) -> tuple[int, list[bytes]]:
        """
        Return the length of the list, and up to ``count`` elements from its right end.

        ``LRANGE`` would read all of them, however large.  ``KVS.ELEMENTS`` stops after
        about the bytes of a batch.  But it reads from the left, so a range that it has
        not finished lacks the oldest elements, and must be read again, shorter.
        """
        while True:
            indexes = b"%d:%d" % (-(skip + count), -(skip + 1))
            length, (cursor, elements) = await self.store.run(
                self._on_list(b"LLEN"),
                self._on_list(b"KVS.ELEMENTS", b"list", indexes),
                only_if=(record.condition,),
            )
            if cursor == b"0":
                return length, elements[::-1] if skip < length else []
            # The older elements may be smaller than those that were read, so take the
            # geometric mean.  Drop at least a quarter, to need only a few tries.
            count = min(count, length - skip)
            count = max(min(isqrt(count * len(elements)), count * 3 // 4), 1)

    async def _find(self, record: Record[Batch], batch: Batch) -> list[bytes]:
        """
        Search the list for the elements of a batch: clients may have pushed other
        elements onto its right end.
        """
        missing, found, skip = Counter(batch.digests), list[bytes](), 0
        count = len(batch.digests)
        while len(found) < len(batch.digests):
            _, elements = await self._peek(record, skip, count)
            if not elements:
                break
            skip, count = skip + len(elements), min(2 * len(elements), ELEMENTS_MAX)
            for element in elements:
                if missing[digest := _digest(element)]:
                    missing[digest] -= 1
                    found.append(element)
        return found

    # The target.

    async def last_received(self, call: LastReceived) -> list[Batch]:
        record = await (self._load_from_all() if call.needs_all else self._load())
        return _latest(record.values)

    async def _load_from_all(self) -> Record[Batch]:
        """Return the record; raise if a member may have a later one."""
        if await self.store.node.trial_commits.flush_replicas():
            record = await self._load()
            if record.is_complete:
                return record
        raise NotServing(
            f"a member of {ROLES[not self.shop]} is away, or its disk fails, and it "
            "may have got the next elements already"
        )

    async def would_accept(self, call: WouldAccept) -> None:
        await self.store.run(self._on_list(b"LLEN"))  # Fails for another type.
        if call.size > (limit := self.store.node.settings.value_bytes_max):
            raise TooLarge(f"it has {call.size} bytes; KVS_VALUE_BYTES_MAX is {limit}")
        if await self.store.room(for_mirror=False) <= call.size * call.needs_room:
            raise CapReached("the data has reached 'maxmemory', or the disk is full")
        # Unlike the cap, a quota takes no element that exceeds it.
        quota = await self.store.quota_room()
        if quota.bytes < call.size + len(self.rule.name_at(self.shop)) + ROW_BYTES:
            raise CapReached(quota.quota_reason)

    async def accept(self, call: Accept) -> list[Batch]:
        record, batch = await self._load(), replace(call.batch, digests=[])
        if call.needs_all and _follows(batch, record):
            record = await self._load_from_all()
        if not _follows(batch, record):
            return _latest(record.values)
        await self._save(record, [batch], self._on_list(b"LPUSH", *call.elements))
        return [batch]


def _latest(batches: list[Batch]) -> list[Batch]:
    """Return the batches with the highest number; an empty batch if there is none."""
    number = max((batch.number for batch in batches), default=0)
    return [batch for batch in batches if batch.number == number] or [Batch()]


def _follows(batch: Batch, record: Record[Batch]) -> bool:
    return any(one.id == batch.parent for one in _latest(record.values))


def _likely_count(call: Offer, removed: list[int], unconfirmed: list[Batch]) -> int:
    """
    Return how many elements to read for an offer, judged by the batch before.

    :param removed: the sizes of that batch's elements, if this call has removed them.
    """
    if unconfirmed:
        return min(max(len(one.digests) for one in unconfirmed), call.count_max)
    if not any(removed):
        return call.count_max
    # Twice what fits, so that somewhat smaller elements still fill the batch.
    fitting = min(2 * call.bytes_max, BYTES_MAX) * len(removed) // sum(removed)
    return min(max(fitting, 1), call.count_max)


def _resumed(sent: Batch, received: Batch) -> Batch:
    """
    Return the source's last batch when it goes on from the target's.  Its total never
    falls: a newer backup may be imported next, and would hide the loss of new elements.
    """
    if sent.total <= received.total:
        return replace(received, digests=[])
    given_up = received.total, sent.total
    return replace(received, digests=[], total=sent.total, given_up=given_up)


def _new_id(call: Offer, parent: Batch, digests: list[bytes]) -> str:
    """
    Return the id of a new batch.  An offer runs again for the pieces of its answer, and
    may then find other elements; those must not be confirmed by the same id.
    """
    return _stem(call) + _digest(b"".join([parent.id.encode(), *digests])).hex()[:12]


def _stem(call: Offer) -> str:
    """Return how the ids of the batches begin that a call has made."""
    return f"{call.id:.32}-"


def _digest(element: bytes) -> bytes:
    return hashlib.blake2b(element, digest_size=12).digest()
