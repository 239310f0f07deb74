"""Payloads and checkpoints as clients get them: signed, with markers (R20)."""

from __future__ import annotations

from twisted_kvs.core.feed import for_reader
from twisted_kvs.core.payload import Checkpoint, Payload, PayloadCodec
from twisted_kvs.core.replica import Replica
from twisted_kvs.core.retiring import NOTHING


class ClientTokens:
    """The tokens of one node."""

    def __init__(self, replica: Replica, payloads: PayloadCodec) -> None:
        """Sign with ``payloads``, and use the retired actors that ``replica`` knows."""
        self._replica = replica
        self._payloads = payloads

    def encode(self, payload: Payload) -> str:
        """Return a payload as clients get it."""
        replica = self._replica
        if replica.shared_generation != NOTHING:
            vector, lamport = payload
            vector = replica.durable.retired.pack(vector, replica.shared_generation)
            payload = Payload(vector, lamport)
        return self._payloads.encode(payload)

    def checkpoint(self, checkpoint: Checkpoint) -> str:
        """Return a checkpoint of the feed as clients get it."""
        replica = self._replica
        checkpoint = for_reader(checkpoint, replica.durable)
        if replica.shared_generation != NOTHING:
            retired, shared = replica.durable.retired, replica.shared_generation
            checkpoint = checkpoint.convert(lambda vector: retired.pack(vector, shared))
        return self._payloads.encode_checkpoint(checkpoint)

    def decode(self, token: str) -> Payload:
        """Return the payload that a client has sent."""
        return self._replica.durable.expand(self._payloads.decode(token))

    def read_checkpoint(self, token: str, *, prefix: str) -> Checkpoint:
        """
        Return a client's checkpoint for a feed.

        :raises BadCheckpoint: if it is none, or not for all keys with this prefix.
        """
        found = self._payloads.decode_checkpoint(token, prefix=prefix)
        return found.convert(self._replica.durable.retired.unpack)
