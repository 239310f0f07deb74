"""
Keeps a bulk load from losing, repeating or reviving what links have moved.

A link connects a shop to its head office.  Its rules are mirrors, which copy the keys
of a prefix, and queues, which move the elements of a list.  Each end keeps a record of
what a queue has moved.  If the records disagree, the queue stops (a hold).

Suppose that head office is restored from a backup.  The import writes the record of the
queue ``orders``, so a shop's hold ends, and ten new orders arrive and leave the shop.
Then the import reaches the list ``orders``, and replaces it: the ten are gone at both
ends.

So a load pauses the rules before it writes their keys, until the restore has finished.
A restore consists of the loads of one import that write such keys: the records of
links, the target of a mirror, or a queue's list from a backup.  Other loads pause
nothing.  A pause names its rules by their scope: the database and name of a list or
prefix.

Invariants: the list and the record of a queue are from one backup, or the record
differs from that of the other end, so that the queue holds.  A load with ``only_new``
writes no key that a link writes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain

from msgspec.structs import replace
from twisted.logger import Logger

from twisted_kvs.core.errors import OwnedByLink
from twisted_kvs.core.keys.databases import in_words
from twisted_kvs.core.keys.link_rules import MIRRORS, QUEUES, RECORDS
from twisted_kvs.core.messages.requests import WRITES_MAX, Write
from twisted_kvs.core.messages.results import Read
from twisted_kvs.links.linked_keys import SHOPS, SHOPS_VERSION, LinkedKeys
from twisted_kvs.links.pause import ALL_RULES, CHECK, PAUSE, TRANSIENT, Pause
from twisted_kvs.node_api import NodeApi
from twisted_kvs.web.bulk.hooks import Work
from twisted_kvs.web.bulk.lines import MOVED
from twisted_kvs.web.bulk.target import NodeTarget
from twisted_kvs.web.messages.bodies import KeysLeftOut

from .checkpoints import BulkCheckpoint, parse_checkpoint
from .known_links import KnownLinks, dropped_queues, recorded_rules
from .queue_records import QueueRecord
from .shop_records import restored_record

_RESTORED = QUEUES, MIRRORS, SHOPS, SHOPS_VERSION
"""
Prefixes of the keys in which links keep their state.  A load that writes such a key
restores a whole shop or head office, so it pauses all rules.
"""
_LIST = "a link moves the elements of this list, so they could arrive twice"
_MIRRORED = "a link mirrors this key, and its owner has deleted it or will send it"
_PAUSED = "Links stay paused until you import all of it again, or run: kvs link unpause"

_log = Logger()


@dataclass(eq=False)
class Restore:
    """
    The ``LoadHook`` of links: pauses those whose keys one bulk load writes, and keeps
    the records of their queues consistent.
    """

    node: NodeApi
    target: NodeTarget
    known: KnownLinks
    only_new: bool
    import_id: str
    """The header ``KVS-Import``, which all loads of one import share; may be empty."""

    def __post_init__(self) -> None:
        self._id = self.import_id
        self._linked = LinkedKeys(None)
        self._own, self._has_read_own = self.node.settings.link, False
        self._is_backup = self._is_increment = self._is_at_end = False
        self.is_whole = False
        """Whether the restore may finish after the lines so far.  False before the
        first line, and in the middle of a backup."""
        self._is_pausing = False
        """Whether this load has paused rules, and has not ended the pause yet."""
        self._signers: set[str] = set()
        """The ids of the restores whose queue records match this load's lists."""
        self._cleared: set[str] = set()
        """The scopes whose queue records ``_clear_records`` has checked already."""
        self._dropped: dict[str, list[str]] | None = None
        """For each list, the keys of the records of its dropped queues.  They matter
        because a later queue for the same list compares them, too."""
        self._left_out: dict[str, KeysLeftOut] = {}
        """The keys of links that ``only_new`` has skipped, counted by reason."""

    @property
    def has_caught_up(self) -> bool:
        """Whether the last line has ended a backup, and rules are still paused."""
        return self._is_pausing and self._is_at_end

    @property
    def pause_notice(self) -> str:
        return _PAUSED if self._is_pausing else ""

    @property
    def left_out(self) -> list[KeysLeftOut]:
        return [*self._left_out.values()]

    def note_key(self, etag: bytes) -> None:
        self._is_backup, self._is_at_end = self._is_backup or bool(etag), False
        # An import from another store has no checkpoints, and only whole values.
        self.is_whole = etag == MOVED or not self._is_backup

    async def note_other(
        self, text: bytes, run: Callable[[Work], Awaitable[None]]
    ) -> None:
        if (line := parse_checkpoint(text)) is None:
            return
        if line.links:
            await run(partial(self._obey, line))
        self._is_backup = True
        self.is_whole = self._is_at_end = line.live
        self._is_increment |= line.incremental

    async def _obey(self, line: BulkCheckpoint) -> None:
        """Pause links or end their pause, as a checkpoint line asks."""
        if line.links == "unpause":
            await self._end_pause(for_all=True)
        elif self.only_new:
            return
        elif self.node.settings.link:
            raise OwnedByLink(
                "the backup has the state of a link; to restore it, start the node "
                "without KVS_LINK"
            )
        else:
            await self._pause([ALL_RULES])
            if line.unsettled.startswith(QUEUES):
                record = _record(await self.target.read(line.unsettled))
                value = record.in_doubt(self._new_id()).signed(self._id)
                await self.target.write(Write(line.unsettled, value))

    async def prepare(self, writes: Sequence[Write]) -> tuple[Write, ...]:
        """Pause the rules that a batch concerns; return the writes to make."""
        linked = await self._linked_keys()
        if not (linked.any or any(one.key.startswith(RECORDS) for one in writes)):
            return tuple(writes)
        writes = [one for one in writes if not one.key.startswith(TRANSIENT)]
        if self.only_new:
            return tuple(one for one in writes if self._may_add(one.key, linked))
        if self.node.settings.link and any(linked.owned.refusal(x.key) for x in writes):
            return tuple(writes)  # The node refuses the whole batch.
        writes = [*filter(None, [await self._unless_older(one) for one in writes])]
        if scopes := {self._scope(one.key, linked) for one in writes} - {""}:
            await self._pause(scopes)
        if self._is_pausing:
            await self._clear_records(writes)
        return tuple([await self._signed(one) for one in writes])

    def count_left_out(self, asked: Sequence[Write], made: Sequence[Write]) -> None:
        """Count the values that ``prepare`` has left out because of ``only_new``."""
        if not self.only_new or len(asked) == len(made):
            return
        missing = {one.key for one in asked if one.value} - {one.key for one in made}
        for key in sorted(missing):
            if scope := self._linked.written_scope(key):
                why = _LIST if scope in self._linked.queues else _MIRRORED
                known = self._left_out.get(why) or KeysLeftOut(why, 0, in_words(key))
                self._left_out[why] = replace(known, keys=known.keys + 1)

    async def finish(self) -> None:
        """End this restore's pause, unless more lines of a backup must follow."""
        if self.is_whole and (self._is_pausing or self.import_id):
            await self._end_pause(for_all=False)

    def _new_id(self) -> str:
        return f"{self.node.runtime.rng.getrandbits(64):016x}"

    async def _linked_keys(self) -> LinkedKeys:
        if self._is_backup and not (self._own or self._has_read_own):
            self._own, self._has_read_own = await recorded_rules(self.target), True
        file_id = self.node.settings.link_file_id
        self._linked = await self.known.current(self.target, self._own, file_id)
        return self._linked

    def _may_add(self, key: str, linked: LinkedKeys) -> bool:
        if key.startswith(RECORDS):
            return not (linked.any or key.startswith(_RESTORED))
        return not self._scope(key, linked)

    def _scope(self, key: str, linked: LinkedKeys) -> str:
        """Return the scope of the rules that a write disturbs; empty if none."""
        if key.startswith(_RESTORED):
            return ALL_RULES
        scope = linked.written_scope(key)
        # Any client may replace a queue's list without a pause.  So such a line needs a
        # pause only if it is from a backup.
        return scope if self._is_backup or scope not in linked.queues else ""

    async def _unless_older(self, write: Write) -> Write | None:
        """Return a write, unless it would replace a shop's record by an older one."""
        if not write.key.startswith(SHOPS) or write.key == SHOPS:
            return write
        read = await self.target.read(write.key)
        value = restored_record(_value(read), write.value)
        return _replacement(write.key, read, value) if value else None

    # The pause.

    async def _pause(self, scopes: Collection[str]) -> None:
        # Read the key for each batch: an operator or another import may change it.
        read = await self.target.read(PAUSE)
        pause = Pause.decode(_value(read))
        if not self.import_id and (running := pause.restores.get(ALL_RULES)):
            # An older ``kvs import`` sends several loads, which share no id.
            self._signers.add(running)
            self._id = running if ALL_RULES in scopes else self._id
        self._id = self._id or self._new_id()
        self._signers.add(self._id)
        if (begun := pause.begun(self._id, scopes)) != pause:
            await self.target.write(_replacement(PAUSE, read, begun.encode()))
            self._cleared.clear()
            if not pause.restores:
                _log.info("an import pauses the rules of links whose keys it writes")
        self._is_pausing = True

    async def _end_pause(self, *, for_all: bool) -> None:
        read = await self.target.read(PAUSE, asks_all=for_all)
        pause = Pause.decode(_value(read))
        if (left := Pause({}) if for_all else pause.finished(self._id)) != pause:
            writes = [
                _replacement(PAUSE, read, left.encode()),
                Write(CHECK, f'"{self._new_id()}"'.encode()),
            ]
            if await self.target.entries(SHOPS_VERSION, values=False):
                # Write this key again, so that the replicas reload the shops.  The load
                # may have written it before it wrote their rules.
                writes.append(Write(SHOPS_VERSION, b"0"))
            await self.target.write(*writes)
            how = "an operator" if for_all else "the import"
            _log.info("{how} has ended the pause of links", how=how)
        self._is_pausing = False
        self._cleared.clear()

    # The records of queues.

    def _fits(self, record: QueueRecord) -> bool:
        """Whether a stored record is absent, or from the backups of this load."""
        # An incremental backup lacks the records that the backup before it has.
        is_earlier = self._is_increment and bool(record.signer)
        return not record.fields or record.signer in self._signers or is_earlier

    async def _clear_records(self, writes: Sequence[Write]) -> None:
        """
        Reset the queue records that would not match the lists in these writes.  Their
        queues then hold, unless the backup brings its own records.
        """
        # Read the rules again: a new shop may have connected before the pause began.
        linked = await self._linked_keys()
        scopes = {self._scope(one.key, linked) for one in writes} - self._cleared
        keys = [*chain(*(linked.queues.get(one, ()) for one in sorted(scopes)))]
        if self._is_backup:
            if self._dropped is None:
                self._dropped = await dropped_queues(self.target, linked)
            keys += chain(*(self._dropped.get(one.key, ()) for one in writes))
        resets = []
        for key in keys:
            await self.node.runtime.turn.wait_for_time()
            if not self._fits(_record(read := await self.target.read(key))):
                # Do not delete the record: without one, the queue's first batch could
                # arrive again.
                empty = QueueRecord({}).in_doubt(self._new_id())
                resets.append(_replacement(key, read, empty.signed(self._id)))
        for start in range(0, len(resets), WRITES_MAX):
            await self.target.write(*resets[start : start + WRITES_MAX])
        self._cleared |= scopes

    async def _signed(self, write: Write) -> Write:
        if not write.key.startswith(QUEUES):
            return write
        if not (record := QueueRecord.of(write.value)).fields:
            return write
        stored = _record(await self.target.read(write.key))
        has_moved = not self._fits(stored) and stored.batches != record.batches
        if has_moved and _is_target(write.key):
            # Make the queue hold.  If the backup lacks the list, the list keeps a batch
            # that the restored record does not confirm, and the sending end would send
            # that batch again.
            record = record.in_doubt(self._new_id())
        return replace(write, value=record.signed(self._id))


def _is_target(record_key: str) -> bool:
    shop, _, rule = record_key.removeprefix(QUEUES).partition(":")
    return rule.startswith("send " if shop else "receive ")


def _value(read: Read) -> bytes | None:
    return read.version.value if read.version else None


def _record(read: Read) -> QueueRecord:
    return QueueRecord.of(_value(read))


def _replacement(key: str, read: Read, value: bytes | None) -> Write:
    """Return a write for the primary, which orders it among the writes of links."""
    return Write(key, value, (read.etag,) if read.etag else ())
