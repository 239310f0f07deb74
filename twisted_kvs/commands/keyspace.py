"""
The keys as a step sees them: the stored versions, and its own buffered writes.

Each step has its own ``Keyspace``, so it writes all or nothing.  A *draft* is the
working copy of a CRDT that the step changes.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.crdt.contents import (
    ONLY,
    Content,
    Items,
    ValueKind,
    content_of,
    kind_of,
    pack_content,
)
from twisted_kvs.core.crdt.decoded import Decoded
from twisted_kvs.core.crdt.draft import Draft
from twisted_kvs.core.crdt.ranking import Ranking
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.databases import is_marked
from twisted_kvs.core.errors import (
    BadRequest,
    NotServing,
    ValueDamaged,
)
from twisted_kvs.core.messages.requests import STEP_WRITES_MAX, Wait
from twisted_kvs.core.replica.pending import KeyFilter
from twisted_kvs.core.values import DAMAGED, merges
from twisted_kvs.core.versions import (
    Antichain,
    Version,
    etag,
    siblings_etag,
    visible,
    winner,
)

from .access import Access
from .args import Args
from .command import Command
from .floats import doubles
from .key_uses import KeyUses
from .meter import ITEM_US, Meter
from .receipts import Pops
from .replies import RedisError, Reply
from .script_limits import Scripts
from .sequences.copies import copy_in, copy_out
from .sequences.row_buffer import RowBuffer
from .sequences.sequence import SequenceDraft, SequenceView
from .store_view import Edit, Held, StoreView

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
_ABSENT = "-"
"""The prefix of the WATCH fingerprint of a key that has no value."""
_DECODED_PER_US, _ENCODED_PER_US = 8, 32
"""The items of a CRDT that are decoded, or encoded, in a microsecond."""
_COUNTED_US = 6
"""The further cost of overwriting an item with a history of increments or removals."""
_LIST_US, _SCRIPTED_LIST_US = 100, 500
"""The overhead of a change of a list.  That in a script includes the script's other
calls for the same queued job."""


class Keyspace:
    """
    Reads and changes the values of keys for one step.

    Writes are buffered until ``finish``.  Reads see these writes, and those of earlier
    steps of the same request.

    Commands reach the other parts of their step through the attributes ``access``,
    ``meter``, ``pops``, ``scripts`` and ``uses``.
    """

    def __init__(
        self,
        store_view: StoreView,
        earlier: Mapping[str, Edit],
        token: AccessToken | None,
        *,
        divisible: bool = False,
        wait: Wait | None = None,
    ) -> None:
        """
        :param earlier: the buffered writes of earlier steps of the same request.
        :param divisible: whether the client's node can run the step in parts.
        :param wait: set if a blocking command may wait.
        """
        self._store_view, self._earlier = store_view, earlier
        self.wall_us, self.rng = store_view.wall_us, store_view.rng
        self.converted, self.wait = store_view.converted, wait
        self.access = Access(store_view, token)
        # A blocked command runs in the request of another client, which cannot wait.
        may_block = None if wait else store_view.may_block
        self.meter = Meter(may_block, divisible, store_view.editor is not None)
        self.pops = Pops(store_view, wait)
        self.scripts = Scripts(store_view.lua, self.meter)
        reads = store_view.reads
        self.uses = None if reads is None else KeyUses(reads, self.wall_us)
        self._antichains: dict[str, Antichain] = {}
        self._edits: dict[str, Edit] = {}
        self._drafts: dict[str, Draft] = {}
        """A read uses the draft of a key rather than its buffered write."""
        self._rows: RowBuffer | None = None
        self._missed: dict[str, Edit] = {}
        """The deletes that have found no value; they do not count as writes."""

    def finish(self, value_bytes_max: int) -> dict[str, Edit]:
        """
        Encode the changed CRDTs, and return all buffered writes by key.

        :raises TooLarge: if a value has grown too much.
        :raises CapReached: if the step adds data at the cap.
        """
        for key, draft in self._drafts.items():
            if draft.changed:
                draft.check(value_bytes_max)
                value = draft.close()
                held = Held(value, draft.state.expires)
                ts = self._kept_ts(key) if draft.only_renewed else None
                self._edits[key] = Edit(held, renewed_ts=ts, merged=True)
            elif draft.state.items:
                # Opening may have dropped history, so the stored bytes may differ.
                value = draft.state.pack()
            else:
                continue
            decoded = Decoded(value, draft.state, draft.ranking)
            self._store_view.decoded.keep(key, decoded)
            self.meter.charge_done(len(draft.state.items) // _ENCODED_PER_US)
        if self._rows is not None:
            self._edits.update(self._rows.finish())
        self.access.check_room(self._edits, self._earlier)
        return self._missed | self._edits if self._missed else self._edits

    # Any kind of value.

    def has(self, key: str) -> bool:
        """Return whether a key has a value."""
        return self.expiry(key) is not None

    def expiry(self, key: str) -> int | None:
        """Return when a key expires, in microseconds; 0: never; None: no value."""
        self._read(key)
        if draft := self._drafts.get(key):
            return draft.state.expires if draft.state.items else None
        held = self._held(key)
        return None if held is None else held.expires

    def kind(self, key: str) -> ValueKind | None:
        """Return the type of a key's value; None if it has none."""
        self._read(key)
        if draft := self._drafts.get(key):
            return draft.state.kind if draft.state.items else None
        held = self._intact(key)
        return None if held is None else kind_of(held.value)

    def whole(self, key: str) -> Held | None:
        """Return a key's encoded value of any type, to ``put`` it at another key."""
        kind, draft = self.kind(key), self._drafts.get(key)
        if kind is not None and kind.is_sequence:
            self.pops.peeked.add(key)
            content = Content(kind, copy_out(self.sequence(key, kind)))
            return Held(pack_content(content), self.expiry(key) or 0)
        if draft is None:
            return self._intact(key)
        self.meter.charge(len(draft.state.items) // _DECODED_PER_US)
        held = Held(pack_content(draft.state), draft.state.expires)
        return held if draft.state.items else None

    def put(self, key: str, value: bytes, expires: int = 0) -> None:
        """Replace the value of a key."""
        self._write(key)
        if self._store_view.editor is not None:
            # This node will create the new version, and must load the ones it replaces.
            self._load(key)
        if key in self._drafts or merges(value):
            self.replace(key, content_of(value), expires)
        else:
            self._edits[key] = Edit(Held(value, expires))

    def replace(self, key: str, content: Content, expires: int = 0) -> None:
        """Replace the value of a key by a CRDT; empty content deletes the key."""
        if content.items and content.kind.is_sequence:
            self._open(key).replace(None, 0)
            copy_in(self.changing(key, content.kind), content)
            self._open(key).expire(expires)
        elif content.items:
            draft = self._open(key)
            self._count_writes(draft, content.items)
            draft.replace(content, expires)
        else:
            self.delete(key)

    def renew(self, key: str, expires: int) -> None:
        """Set the expiry time of an existing key, and keep its value; 0: never."""
        self._write(key)
        held, draft = self._intact(key), self._drafts.get(key)
        if self._edit(key) is None and not (draft and draft.changed):
            version = self._version(key)
            assert version is not None, "there is no value to renew"
            self.access.check_renewal(version)
        if draft or held is None or merges(held.value):
            self._open(key).expire(expires)
        else:
            renewed = Held(held.value, expires)
            self._edits[key] = Edit(renewed, renewed_ts=self._kept_ts(key))

    def delete(self, key: str) -> bool:
        """Delete a key; return whether it had a value."""
        self.access.check_key(key, "write")
        self._load(key)
        self.pops.check_removal(key)
        if (draft := self._drafts.get(key)) and draft.state.items:
            draft.replace(None, 0)
            return True
        had = draft is None and self._held(key) is not None
        if had:
            self._write(key)
            self._edits[key] = Edit(None)
        elif self._edit(key) is None:
            self._missed[key] = Edit(None, changes=False)
        return had

    def mark(self, key: str) -> str:
        """Return a fingerprint of a key's stored versions, for WATCH."""
        self._read(key)
        siblings = self._siblings(key)
        if visible(siblings, wall_us=self.wall_us):
            return siblings_etag(siblings)
        return _ABSENT + " ".join([etag([version.dot]) for version in siblings])

    def has_changed(self, key: str, mark: str) -> bool:
        """Return whether a key was written or has expired since WATCH took ``mark``."""
        now, edit = self.mark(key), self._edit(key)
        if edit is not None and edit.changes:
            return True
        if now.startswith(_ABSENT) and mark.startswith(_ABSENT):
            # Compaction replaces a tombstone or an expired value by a seal (a final
            # tombstone), and then drops that.  Neither counts as a change.
            return any(
                etag([version.dot]) not in mark
                for version in self._siblings(key)
                if mark == _ABSENT or not version.is_seal
            )
        return now != mark

    def unwritten(self, key: str) -> Version | None:
        """Return the visible version of a key, unless this request has written it."""
        return None if self._edit(key) else self._version(key)

    def keys(self, prefix: str, choose: KeyFilter) -> list[str]:
        """Return, sorted, the existing keys that match a Lua script's KEYS or SCAN."""
        self.access.check_listing(prefix)
        edited = {*self._earlier, *self._edits, *self._drafts}
        marked = is_marked(prefix)
        begin = [k for k in edited if k.startswith(prefix) and is_marked(k) == marked]
        found = list(filter(self._exists, choose(begin)))
        for key, siblings in self._store_view.search(prefix, choose):
            if key not in edited and visible(siblings, wall_us=self.wall_us):
                found.append(key)
        return sorted(found)

    # Lists and streams.

    @property
    def rows(self) -> RowBuffer:
        """The rows of lists and streams, with the changes of this step."""
        if self._rows is None:
            self._rows = RowBuffer(self._store_view, self._earlier, self.meter)
        return self._rows

    def sequence(self, key: str, kind: ValueKind) -> SequenceView:
        """Open a list or stream to read it; a change of it voids the handle."""
        return SequenceView(key, self.items(key, kind), self.rows)

    def changing(self, key: str, kind: ValueKind) -> SequenceDraft:
        """Open a list or stream to change it; this voids earlier handles on it."""
        is_scripted = self.scripts.since_s is not None
        self.meter.charge_overhead(_SCRIPTED_LIST_US if is_scripted else _LIST_US)
        return SequenceDraft(key, self.draft(key, kind), self.rows)

    # One kind of value; these methods raise WRONGTYPE if the key has another.

    def get(self, key: str) -> Held | None:
        """
        Return the value of a string or a counter, encoded as a string; None if missing.

        :raises ValueDamaged: if this node's copy is corrupt, so another replica should
            be asked.
        """
        self._read(key)
        if key not in self._drafts:
            held = self._intact(key)
            if held is None or not merges(held.value):
                return held
        value = self.items(key, ValueKind.STRING).get(ONLY)
        return None if value is None else Held(value, self.expiry(key) or 0)

    def items(self, key: str, kind: ValueKind) -> Items:
        """Return the items of a key's CRDT, such as hash fields; do not modify them."""
        found = self.kind(key)
        if found is None:
            return {}
        if found.type != kind.type:
            raise RedisError(WRONG_TYPE)
        if draft := self._drafts.get(key):
            return draft.state.items
        return self._decoded(key).content.items

    def ranking(self, key: str) -> Ranking:
        """Return the members of a sorted set in order; do not modify the result."""
        items = self.items(key, ValueKind.ZSET)
        if not items:
            return Ranking([], [])
        owner = self._drafts.get(key) or self._decoded(key)
        if owner.ranking is None:
            self.meter.charge(ITEM_US * len(items))
            owner.ranking = Ranking(list(items), doubles(items.values()))
        return owner.ranking

    def _decoded(self, key: str) -> Decoded:
        held, cache = self._held(key), self._store_view.decoded
        assert held is not None
        found = cache.find(key, held.value)
        if found is None:
            cache.keep(key, found := Decoded(held.value, content_of(held.value)))
            self.meter.charge(len(found.content.items) // _DECODED_PER_US)
        return found

    def draft(self, key: str, kind: ValueKind) -> Draft:
        """
        Open a key's value as a CRDT that the command may change.

        Check all arguments before the first change: a Redis error does not undo it.
        """
        self._read(key)
        was_open = key in self._drafts
        draft = self._open(key)
        state = draft.state
        if not state.items:
            state.kind = kind
        elif state.kind.type != kind.type:
            if not was_open:
                del self._drafts[key]
            raise RedisError(WRONG_TYPE)
        return draft

    def fill(self, draft: Draft, items: Items) -> None:
        """Write items into a draft, and charge the meter."""
        draft.put(items, self._count_writes(draft, items))

    def _count_writes(self, draft: Draft, items: Items) -> list[bytes]:
        """Charge the writing of items; return those with a history to overwrite."""
        counted = draft.state.with_cells(items)
        self.meter.charge(ITEM_US * len(items) + _COUNTED_US * len(counted))
        return counted

    def _open(self, key: str) -> Draft:
        if draft := self._drafts.get(key):
            return draft
        self._write(key)
        editor, edit = self._store_view.editor, self._edit(key)
        if editor is None:
            raise NotServing("a query cannot change a value")
        cache = self._store_view.decoded
        if edit is not None and edit.merged and edit.held is not None:
            state, ranking = cache.take(key, edit.held.value)
            draft = editor.resume(state or State.of(edit.held.value), self.wall_us)
        else:
            won = winner(siblings := self._siblings(key))
            state, ranking = cache.take(key, won.value) if won else (None, None)
            draft = editor.begin(siblings, self.wall_us, state=state)
        if state is None:
            self.meter.charge(len(draft.state.items) // _DECODED_PER_US)
        elif draft.state.items:  # Else the value may have expired just now.
            draft.ranking = ranking
        if edit is not None and not edit.merged:
            draft.redo(edit.held, renewed=edit.renewed_ts is not None)
        self._drafts[key] = draft
        return draft

    def _read(self, key: str) -> None:
        self.access.check_key(key, "read")
        self._load(key, reads=True)
        if self.uses is not None and self._antichains[key]:
            self.uses.note_read(key)

    def _write(self, key: str) -> None:
        self.access.check_key(key, "write")
        if len(self._edits) + len(self._drafts) >= STEP_WRITES_MAX:
            written = self._edits.keys() | self._drafts.keys()
            if len(written) == STEP_WRITES_MAX and key not in written:
                raise BadRequest(
                    f"this writes too many keys at once; the limit is {STEP_WRITES_MAX}"
                )

    def _load(self, key: str, *, reads: bool = False) -> None:
        if key not in self._antichains:
            self._antichains[key] = siblings = self._store_view.siblings(key)
            size = 0
            for version in siblings:
                size += len(version.value or b"")
            self.meter.charge_load(size, reads=reads)

    def _siblings(self, key: str) -> Antichain:
        loaded = self._antichains.get(key)
        return self._store_view.siblings(key) if loaded is None else loaded

    def _exists(self, key: str) -> bool:
        draft = self._drafts.get(key)
        return bool(draft.state.items if draft else self._held(key))

    def _edit(self, key: str) -> Edit | None:
        return self._edits.get(key) or self._missed.get(key) or self._earlier.get(key)

    def _kept_ts(self, key: str) -> int | None:
        """Return the timestamp that a TTL change keeps; None if the value is new."""
        if edit := self._edit(key):
            return edit.renewed_ts
        version = self._version(key)
        return None if version is None else version.ts

    def _version(self, key: str) -> Version | None:
        return visible(self._siblings(key), wall_us=self.wall_us)

    def _held(self, key: str) -> Held | None:
        if edit := self._edit(key):
            held = edit.held
            return None if held is None or 0 < held.expires <= self.wall_us else held
        version = self._version(key)
        return (
            Held(version.value, version.expires) if version and version.value else None
        )

    def _intact(self, key: str) -> Held | None:
        held = self._held(key)
        if held is not None and held.value == DAMAGED:
            raise ValueDamaged("a value is damaged on the disk of this node")
        return held


def run_command(
    command: Command[Keyspace, Reply], keyspace: Keyspace, args: Args
) -> Reply:
    """Run a command of a step or script; a ``RedisError`` becomes its reply."""
    keyspace.access.note_command(command)
    if keyspace.uses is not None:
        keyspace.uses.begin(command)
    try:
        return command.run(keyspace, args)
    except RedisError as error:
        return error
