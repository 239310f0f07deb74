"""
Chooses the one group (shard) that a history follows when its machines are split.

Groups exchange nothing, so a machine that has split runs only the process of this
group.  The group has all keys of the history but a few, which leave with a split.

Rules: G5, payloads with parts; G8, split.
"""

from __future__ import annotations

from random import Random

from twisted_kvs.core.auth.secrets import Secrets
from twisted_kvs.core.keys.validation import NO_KEY
from twisted_kvs.core.payload import TOKEN_BYTES_MAX, Payload, PayloadCodec
from twisted_kvs.groups.parts import GroupParts
from twisted_kvs.slots import SLOTS, SlotRange

SPARE_KEYS = ("spare", "spare1", "spare2")
"""Further keys, because writes share a batch only if their keys differ.  Two of them
leave the followed group with a split."""


class Placement:
    """Gives each key a slot, and chooses the followed group by the seed."""

    def __init__(self, seed: int) -> None:
        rng = Random(f"placement {seed}")
        self._slot = rng.randrange(SLOTS)
        leaves_at = {SPARE_KEYS[0]: 2, SPARE_KEYS[1]: 4, NO_KEY: 2}
        leaves_at |= {key: rng.choice((2, 4, SLOTS, SLOTS)) for key in ("k1", "k2")}
        self._slots = {key: self._slot ^ SLOTS // n for key, n in leaves_at.items()}

    def slot_range(self, groups: int) -> SlotRange:
        """Return the slots of the followed group, as one of ``groups``."""
        return SlotRange(SlotRange(0, groups).owner(self._slot), groups)

    def foreign(self, groups: int) -> frozenset[str]:
        """Return the keys that the followed group lacks, as one of ``groups``."""
        own = self.slot_range(groups).slots
        return frozenset(key for key, slot in self._slots.items() if slot not in own)


class GroupPayloads(PayloadCodec):
    """Payloads with a part for each group, as at real nodes."""

    def __init__(self, slot_range: SlotRange, secrets: Secrets) -> None:
        own = secrets.labelled(slot_range.label)
        super().__init__(own)
        self._number = slot_range.number
        self._own = PayloadCodec(own)
        self._parts = GroupParts(slot_range, secrets, self._own)

    def encode(self, payload: Payload) -> str:
        return self._parts.combine({self._number: self._own.encode(payload)})

    def decode(self, token: str, *, bytes_max: int = TOKEN_BYTES_MAX) -> Payload:
        return self._parts.open([token])[0]
