"""
Changes the record of a link's queue for a restore, without I/O.

The record is a hash with one batch in each field, as JSON.  A link ignores the names of
the fields, and replaces them at each write.  So a restore signs a record by putting its
id into these names, and the signature lasts until the queue moves again.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.list_chunks import chunk_of
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import BadRequest

_decode = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class QueueRecord(NamedTuple):
    """The fields of a record; none if the key has no hash."""

    fields: dict[bytes, bytes]

    @classmethod
    def of(cls, value: bytes | None) -> QueueRecord:
        chunk = chunk_of(value)
        if isinstance(chunk, CollectionChunk) and chunk.kind is ValueKind.HASH:
            return cls(dict(chunk.items))
        return cls({})

    @property
    def batches(self) -> list[bytes]:
        return sorted(self.fields.values())

    @property
    def signer(self) -> str:
        """The id of the restore that has written the record; empty if a link has."""
        signers = {name.rpartition(b":")[0] for name in self.fields}
        return signers.pop().decode(errors="replace") if len(signers) == 1 else ""

    def signed(self, restore: str) -> bytes:
        """Return the value that a restore writes."""
        names = (f"{restore}:{n}".encode() for n in range(len(self.fields)))
        fields = dict(zip(names, self.batches, strict=True))
        return CollectionChunk(ValueKind.HASH, fields).pack()

    def in_doubt(self, new_id: str) -> QueueRecord:
        """
        Return the record with an id that the other end lacks.  The queue then holds,
        and still counts from the record's totals.
        """
        try:
            batches = [*map(_decode, self.batches)] or [{}]
        except msgspec.DecodeError as error:
            raise BadRequest(f"the record of a queue is damaged: {error}") from None
        texts = [msgspec.json.encode({**one, "id": new_id}) for one in batches]
        return QueueRecord({b"%d" % n: text for n, text in enumerate(texts)})
