"""
Changes the record of a link's queue for a restore, without I/O.

A queue moves the elements of a list between a shop and its head office, in batches.
Each end keeps a record of the batches, so that none is lost or arrives twice.  The
record is a hash with one batch in each field, as JSON.

A restore must recognize the records that it has written.  So it signs a record: it puts
its own id into the names of the fields.  A link ignores these names, and replaces them
at each write, so the signature lasts until the queue moves again.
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
    """The fields of a queue's record; empty if the key does not hold a hash."""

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
        """Return the record as a stored value, with the id ``restore`` in its names."""
        names = (f"{restore}:{n}".encode() for n in range(len(self.fields)))
        fields = dict(zip(names, self.batches, strict=True))
        return CollectionChunk(ValueKind.HASH, fields).pack()

    def in_doubt(self, new_id: str) -> QueueRecord:
        """
        Return the record with a batch id that the other end of the link does not know.

        The queue then stops until an operator resumes it (a hold).  The record keeps
        its totals, from which the queue goes on counting.
        """
        try:
            batches = [*map(_decode, self.batches)] or [{}]
        except msgspec.DecodeError as error:
            raise BadRequest(f"the record of a queue is damaged: {error}") from None
        texts = [msgspec.json.encode({**one, "id": new_id}) for one in batches]
        return QueueRecord({b"%d" % n: text for n, text in enumerate(texts)})
