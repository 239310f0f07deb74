"""Payloads and checkpoints with a part for each group."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.strategies import payloads
from twisted_kvs.core.auth.secrets import Secrets
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.errors import BadCheckpoint, BadPayload, NotServing
from twisted_kvs.core.payload import (
    EMPTY_PAYLOAD,
    Checkpoint,
    Payload,
    PayloadCodec,
    join_payloads,
)
from twisted_kvs.groups.parts import CHECKPOINT, GroupParts, prefix_of
from twisted_kvs.slots import COUNTS, SlotRange

SECRETS = Secrets([b"ours"])
SOME = Payload({Actor("10.0.0.1:80#0123456789abcdef"): 7}, 3)
SHARES = [
    slot_range for groups in COUNTS[:4] for slot_range in SlotRange.all_of(groups)
]


def codec_of(slot_range: SlotRange, secrets: Secrets = SECRETS) -> PayloadCodec:
    """Return the codec of a group."""
    return PayloadCodec(secrets.labelled(slot_range.label))


def parts_of(slot_range: SlotRange, secrets: Secrets = SECRETS) -> GroupParts:
    """Return what reads tokens for a group."""
    return GroupParts(slot_range, secrets, codec_of(slot_range, secrets))


def answered(slot_range: SlotRange, tokens: list[str], more: Payload) -> str:
    """Return the token that a group gives to a client that has read more."""
    payload, complete = parts_of(slot_range).open(tokens)
    return complete(codec_of(slot_range).encode(join_payloads([payload, more])))


class PayloadTests(SynchronousTestCase):
    """Payloads."""

    @given(
        st.lists(
            st.tuples(st.sampled_from(SHARES), payloads(), st.booleans()), max_size=6
        )
    )
    def test_nothing_is_lost(
        self, visits: list[tuple[SlotRange, Payload, bool]]
    ) -> None:
        """Through splits and joined sessions, a group gets just what concerns it."""
        visits.sort(key=lambda visit: visit[0].groups)
        tokens = ["", ""]
        for slot_range, payload, session in visits:
            tokens[session] = answered(slot_range, [tokens[session]], payload)
        joined = answered(SlotRange(0, 8), tokens, EMPTY_PAYLOAD)
        for slot_range in SlotRange.all_of(8):
            own = [
                payload for at, payload, _ in visits if at.label in slot_range.lineage
            ]
            expected = join_payloads([EMPTY_PAYLOAD, *own])
            self.assertEqual(parts_of(slot_range).open(tokens)[0], expected)
            self.assertEqual(parts_of(slot_range).open([joined])[0], expected)

    def test_finer_is_refused(self) -> None:
        """A machine with fewer groups refuses a payload, and names both numbers."""
        for slot_range in SHARES:
            token = answered(SlotRange(5, 16), [], SOME)
            text = f"with 16 groups, but this one has {slot_range.groups};"
            with self.assertRaisesRegex(NotServing, text):
                parts_of(slot_range).open([token])

    def test_an_answer_without_payload(self) -> None:
        """A refusal that has no payload leaves the client's as it is."""
        token = answered(SlotRange(1, 2), [answered(SlotRange(0, 2), [], SOME)], SOME)
        self.assertEqual(parts_of(SlotRange(0, 2)).open([token])[1](""), token)

    def test_not_issued(self) -> None:
        """A part counts only under its own label, and only in its own cluster."""
        token = answered(SlotRange(0, 2), [], SOME)
        part = token.removeprefix("v2.2")
        foreign = codec_of(SlotRange(1, 2), Secrets([b"theirs"])).encode(SOME)
        for bad in (
            *(f"v2.{label}{part}" for label in ("3", "4", "1", "0", "03", "32", "")),
            f"v1{part}",
            f"v2.3{foreign[2:]}",
            f"v2.2{foreign[2:]}",
            answered(SlotRange(1, 2), [token], SOME).replace(token, token[:-1]),
            *("v2", "v2.", "v2.3.", f"{token}.", f"{token}.3"),
            f'v2.2.a"\r\nb: c.d.3{part}',
            "v2" + f".2{part}" * 17,
        ):
            with self.assertRaises(BadPayload):
                parts_of(SlotRange(1, 2)).open([bad])


class CheckpointTests(SynchronousTestCase):
    """Checkpoints."""

    def test_split(self) -> None:
        """Each half of a group continues where the whole was; not the reverse."""
        place = Checkpoint("a", SOME.vector, SOME.vector, "ab")
        own = codec_of(SlotRange(1, 2)).encode_checkpoint(place)
        token = parts_of(SlotRange(0, 2)).combine({1: own}, CHECKPOINT)
        cut = parts_of(SlotRange(0, 4)).split_checkpoint(token, prefix="a")
        found = {
            n: codec_of(SlotRange(n, 4)).decode_checkpoint(one, prefix="a")
            for n, one in cut.items()
        }
        self.assertEqual(found, {2: place, 3: place})
        self.assertEqual(prefix_of(token), "a")
        with self.assertRaisesRegex(NotServing, "2 groups, but this one has 1"):
            parts_of(SlotRange()).split_checkpoint(token, prefix="a")
        with self.assertRaisesRegex(BadCheckpoint, "for keys that begin with 'a'"):
            parts_of(SlotRange(0, 2)).split_checkpoint(token, prefix="b")

    def test_mistaken(self) -> None:
        """A payload in place of a checkpoint is called so, and the reverse."""
        parts, place = (
            parts_of(SlotRange(0, 2)),
            Checkpoint("", SOME.vector, SOME.vector),
        )
        with self.assertRaisesRegex(BadCheckpoint, "this is a causal_payload"):
            parts.split_checkpoint(answered(SlotRange(0, 2), [], SOME), prefix="")
        own = codec_of(SlotRange(0, 2)).encode_checkpoint(place)
        with self.assertRaisesRegex(BadPayload, "this is a checkpoint"):
            parts.open([parts.combine({0: own}, CHECKPOINT)])
