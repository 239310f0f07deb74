"""
Keeps the uploads of shops in head office's cluster, so any node takes the next piece.

A shop uploads a call that is too long for its line in pieces (``line/line.py``).  After
a cut it dials another node, so pieces in one node's memory would be lost.  They are
keys instead.  Each shop has at most one upload for each rule: a record, and a key for
each piece.  ``Office`` calls ``begin``, ``put`` and ``take``.

The pieces count towards the cap.  But a full head office must still get the calls that
delete keys, or overwrite them without growing.  So if the pieces do not fit, but the
call itself may fit, they are stored as records of the link, which may exceed the cap.

The pieces do not count for the shop's quota, or a full shop could not overwrite a long
value.  But an upload begins only if its call may fit the quota, too.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.core.errors import BadRequest, CapReached, TooLarge
from twisted_kvs.core.keys.link_rules import MESSAGE_BYTES_MAX, PARTS, RECORDS, Rule
from twisted_kvs.core.messages.requests import WRITES_MAX, Write
from twisted_kvs.core.values import OCTETS, Binary, content_view, pack
from twisted_kvs.limits.admission import BoundedCounter
from twisted_kvs.links.calls.mirrors import Room
from twisted_kvs.links.calls.pieces import (
    PIECE_BYTES_MIN,
    BeginUpload,
    PutPiece,
    RunUpload,
    UploadLost,
    digest_of,
)

from .mirrors import MirrorEnd
from .store import LinkStore, record_key

UPLOAD_TTL_S = 3 * 86400
"""An upload that its shop has abandoned expires.  The longest upload needs five hours
on the slowest line; the rest is for outages."""
ABOVE_CAP_BYTES = 4 * 2**20
"""How far an upload may exceed the room and the values that it replaces.  A call that
deletes a thousand keys with the longest names fits."""
_READS_AT_ONCE = 50
"""Other clients get a turn after so many reads."""
_LOST = "head office has lost the pieces of a long call; the shop sends it again"


class _StoredUpload(msgspec.Struct, frozen=True):
    """The record of an upload."""

    digest: str
    size: int
    is_above_cap: bool
    received: int = 0
    count: int = 0
    """How many pieces have the ``received`` bytes."""


@dataclass(frozen=True)
class UploadEnd:
    """The upload of one rule of a shop."""

    store: LinkStore
    shop: str
    rule: Rule

    @property
    def _record_key(self) -> str:
        return record_key("upload", self.shop, self.rule)

    def _piece_key(self, upload: _StoredUpload, number: int) -> str:
        prefix = f"{RECORDS}upload:" if upload.is_above_cap else PARTS
        return f"{prefix}piece:{self.shop}:{self.rule.id}:{upload.digest}:{number}"

    async def _load(self) -> tuple[_StoredUpload | None, tuple[str, ...]]:
        """Return the record, and the condition that it is unchanged."""
        read = await self.store.read(self._record_key, asks_all=True)
        expects = (read.etag,) if read.etag else ()
        with suppress(msgspec.DecodeError):
            text = read.version.value if read.version else None
            return msgspec.json.decode(text or b"", type=_StoredUpload), expects
        return None, expects

    def _saving(self, upload: _StoredUpload, expects: tuple[str, ...]) -> Write:
        text = msgspec.json.encode(upload)
        return Write(self._record_key, text, expects, ttl_s=UPLOAD_TTL_S)

    async def _remove(self, upload: _StoredUpload, expects: tuple[str, ...]) -> None:
        """Delete an upload; of two requests that do so at once, one fails."""
        writes = [Write(self._record_key, None, expects)]
        writes += [Write(self._piece_key(upload, n)) for n in range(upload.count)]
        for at in range(0, len(writes), WRITES_MAX):
            await self.store.write(*writes[at : at + WRITES_MAX])

    async def begin(self, call: BeginUpload, of_call: LinkStore) -> int:
        """:param of_call: the store in which the uploaded call will run."""
        if call.size > MESSAGE_BYTES_MAX:
            raise TooLarge(f"a call has more than {MESSAGE_BYTES_MAX} bytes")
        upload, expects = await self._load()
        if upload and (upload.digest, upload.size) == (call.digest, call.size):
            return upload.received
        if upload:
            await self._remove(upload, expects)
            expects = ()
        room = await of_call.least_room(for_mirror=self.rule.is_mirror)
        # Allow for the keys of the pieces, which take room, too.
        is_above_cap = 1.25 * call.size > room.bytes
        if is_above_cap:
            await self._check_room(call, room)
        upload = _StoredUpload(call.digest, call.size, is_above_cap)
        await self.store.write(self._saving(upload, expects))
        return 0

    async def _check_room(self, call: BeginUpload, room: Room) -> None:
        """
        Raise ``CapReached`` if the call cannot fit; if in doubt, allow the upload.
        """
        # Compression adds some percent to a value that it cannot shorten.
        needed = int(0.9 * max(call.adds, call.size - ABOVE_CAP_BYTES))
        lacking = needed - room.bytes - PIECE_BYTES_MIN
        if lacking > 0 and lacking > await self._stored_bytes(call.replaces):
            raise CapReached(
                room.quota_reason
                or "head office has no room for a long value; delete keys there, or "
                "raise KVS_DATA_BYTES_MAX"
            )

    async def _stored_bytes(self, name: str | None) -> int:
        end = MirrorEnd(self.store, self.shop, self.rule)
        if name is None or self.rule.kind != "push" or not end.name_fits(name):
            return 0
        version = (await self.store.read(end.key(name))).version
        return len(version.value or b"") if version else 0

    async def put(self, call: PutPiece) -> int:
        upload, expects = await self._load()
        if upload is None or upload.digest != call.digest:
            raise UploadLost(_LOST)
        if call.offset != upload.received:
            return upload.received
        left, size = upload.size - upload.received, len(call.content)
        if not min(PIECE_BYTES_MIN, left) <= size <= left:
            raise BadRequest(
                f"got a piece of {size} bytes, expected "
                f"{min(PIECE_BYTES_MIN, left)} to {left}"
            )
        key, value = self._piece_key(upload, upload.count), Binary(OCTETS, call.content)
        longer = replace(upload, received=call.offset + size, count=upload.count + 1)
        try:
            await self.store.write(
                self._saving(longer, expects),
                Write(key, pack(value), ttl_s=UPLOAD_TTL_S),
                for_mirror=self.rule.is_mirror,
            )
        except CapReached:  # Other writes have taken the room.
            await self._remove(upload, expects)
            raise
        return longer.received

    async def take(self, call: RunUpload, memory: BoundedCounter) -> bytes:
        """Return the upload, and remove it, so that its call has the room."""
        upload, expects = await self._load()
        if upload is None or upload.digest != call.digest:
            raise UploadLost(_LOST)
        memory.take(upload.received)
        try:
            body = b"".join([await self._read(upload, n) for n in range(upload.count)])
            await self._remove(upload, expects)
        finally:
            memory.give_back(upload.received)
        if digest_of(body) != call.digest:
            raise UploadLost(_LOST)
        return body

    async def _read(self, upload: _StoredUpload, number: int) -> memoryview:
        """Return the content of a piece; empty if no member has it."""
        if (number + 1) % _READS_AT_ONCE == 0:
            await deferLater(self.store.node.runtime.clock, 0)
        key = self._piece_key(upload, number)
        for asks_all in False, True:
            version = (await self.store.read(key, asks_all=asks_all)).version
            if version and version.value:
                return content_view(version.value)
        return memoryview(b"")
