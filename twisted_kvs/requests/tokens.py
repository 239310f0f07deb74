"""
Converts causal payloads and feed checkpoints to the signed tokens that clients get.

A version vector has an entry for each actor, a process that has written, so it grows
with each restart.  In a token, one marker replaces the entries of the retired actors,
which write no more.

Rule: R20, retired actors.
"""

from __future__ import annotations

from twisted_kvs.core.gc.retired_actors import NO_GENERATION
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Checkpoint, Payload, PayloadCodec
from twisted_kvs.core.queries.feed import for_reader
from twisted_kvs.core.replica.replica import Replica


class ClientTokens:
    """Encodes and verifies the payloads and checkpoints that clients get."""

    def __init__(self, replica: Replica, payloads: PayloadCodec) -> None:
        self._replica = replica
        self._payloads = payloads
        self._last_encoded = EMPTY_PAYLOAD, ""
        """The last causal payload that was encoded, and its encoded form: the writes of
        one reactor turn are answered with the same payload."""

    def encode(self, payload: Payload) -> str:
        if payload is self._last_encoded[0]:
            return self._last_encoded[1]
        replica, packed = self._replica, payload
        if replica.shared_generation != NO_GENERATION:
            vector, lamport = payload
            vector = replica.durable.retired.pack(vector, replica.shared_generation)
            packed = Payload(vector, lamport)
        encoded = self._payloads.encode(packed)
        self._last_encoded = payload, encoded
        return encoded

    def checkpoint(self, checkpoint: Checkpoint) -> str:
        replica = self._replica
        checkpoint = for_reader(checkpoint, replica.durable)
        if replica.shared_generation != NO_GENERATION:
            retired, shared = replica.durable.retired, replica.shared_generation
            checkpoint = checkpoint.convert(lambda vector: retired.pack(vector, shared))
        return self._payloads.encode_checkpoint(checkpoint)

    def decode(self, token: str) -> Payload:
        return self._replica.durable.expand(self._payloads.decode(token))

    def read_checkpoint(self, token: str, *, prefix: str) -> Checkpoint:
        """
        Verify and decode the checkpoint that a reader of the change feed has sent.

        :raises BadCheckpoint: if ``token`` is no checkpoint, or does not cover all keys
            with this prefix.
        """
        checkpoint = self._payloads.decode_checkpoint(token, prefix=prefix)
        return checkpoint.convert(self._replica.durable.retired.unpack)
