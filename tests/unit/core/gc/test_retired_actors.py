"""Retired actors (R20): names of generations, markers, and what others know of them."""

from __future__ import annotations

from itertools import product

import msgspec
from hypothesis import assume, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support import strategies as kvs
from twisted_kvs.core.causality import (
    Actor,
    Name,
    VersionVector,
    as_dict,
    count_writes,
    including,
    join,
    lacking,
    leq,
    make_actor,
    meet,
)
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.gc import retired_actors
from twisted_kvs.core.gc.retired_actors import (
    MARKER,
    NO_GENERATION,
    NO_RETIRED,
    Retired,
    has_marker,
    may_retire,
)

STEPS = st.lists(kvs.vectors(), max_size=4)


def grown(steps: list[VersionVector], start: Retired = NO_RETIRED) -> Retired:
    """Retire one after the other."""
    for step in steps:
        start = start.retire(step)
    return start


class RetiredTests(SynchronousTestCase):
    """``Retired``."""

    @given(STEPS, STEPS, kvs.vectors())
    def test_what_is_packed_is_read_back_with_the_same_generation(
        self, steps: list[VersionVector], later: list[VersionVector], vv: VersionVector
    ) -> None:
        """A packed vector is read back exactly, even after more actors have retired."""
        writer = grown(steps)
        reader = grown(later, writer)
        vector = join(writer.entries(writer.head), vv)
        packed = writer.pack(vector, writer.head)
        self.assertEqual(reader.unpack(packed), vector)
        if writer.head != NO_GENERATION:
            self.assertIn(MARKER + writer.head, packed)
            self.assertLessEqual(len(packed), len(vector) + 1)

    @given(STEPS, kvs.vectors())
    def test_only_what_covers_all_of_a_generation_is_packed(
        self, steps: list[VersionVector], vector: VersionVector
    ) -> None:
        """A marker never says more than stood there."""
        retired = grown(steps)
        assume(not leq(retired.entries(retired.head), vector))
        self.assertIs(retired.pack(vector, retired.head), vector)

    @given(STEPS, STEPS)
    def test_two_that_hear_of_each_other_go_by_the_same(
        self, mine: list[VersionVector], theirs: list[VersionVector]
    ) -> None:
        """
        Two nodes that join their logs agree on the generation, and read each other's
        earlier markers.
        """
        one, other = grown(mine), grown(theirs)
        both, turned = one.join(other), other.join(one)
        self.assertEqual(both.head, turned.head)
        wanted = join({}, *mine, *theirs)
        self.assertEqual(both.entries(both.head), wanted)
        for earlier in (one, other):
            self.assertTrue(both.knows(earlier.head))
            known = earlier.entries(earlier.head)
            self.assertEqual(both.entries(earlier.head), known)
        self.assertIs(both.join(both), both)
        self.assertEqual(both.join(one).head, both.head)

    @given(STEPS)
    def test_it_comes_back_from_wire_and_disk(self, steps: list[VersionVector]) -> None:
        """An encoded log is decoded with every generation that it knew."""
        retired = grown(steps)
        again = Retired.decode(retired.encode())
        self.assertEqual(again.head, retired.head)
        self.assertEqual(again.encode(), retired.encode())

    @given(STEPS, STEPS, STEPS)
    def test_what_is_known_needs_no_second_look(
        self,
        common: list[VersionVector],
        mine: list[VersionVector],
        theirs: list[VersionVector],
    ) -> None:
        """
        Decoding skips known generations, and the join is the same as without that.
        """
        both = grown(common)
        one, other = grown(mine, both), grown(theirs, both)
        for sent in (other, other.join(one), one.join(other)):
            short = Retired.decode(sent.encode(), known=one)
            self.assertEqual(one.join(short).head, one.join(sent).head)
            self.assertEqual(short.head, sent.head if sent.encode() else NO_GENERATION)
            for generation in (*sent._generations, *one._generations):
                known = sent if sent.knows(generation) else one
                self.assertEqual(
                    one.join(short).entries(generation), known.entries(generation)
                )

    def test_a_log_is_looked_at_once(self) -> None:
        """
        A thousand generations cost a hash for each of their entries where they are
        new, and none after.

        A peer tells all that it knows whenever it retires one more or meets a node
        that was just started; that is one turn of the reactor.
        """
        hashed: list[Actor] = []
        whole = retired_actors._entry_hash

        def counted(actor: Actor, counter: int) -> int:
            hashed.append(actor)
            return whole(actor, counter)

        actors = [make_actor(Name("10.0.0.1:8080"), n) for n in range(1001)]
        known = grown([{actor: 1} for actor in actors[:1000]])
        more = known.retire({actors[1000]: 1})
        self.patch(retired_actors, "_entry_hash", counted)
        Retired.decode(more.encode(), known=known)
        self.assertEqual(hashed, actors[1000:])
        hashed.clear()
        self.assertEqual(Retired.decode(more.encode()).head, more.head)
        self.assertEqual(hashed, actors)

    def test_a_name_means_its_entries(self) -> None:
        """
        Equal entries give a generation the same name, in whichever order and steps they
        retired.
        """
        one, two = kvs.ACTORS[:2]
        names = {
            NO_RETIRED.retire({one: 3, two: 1}).head,
            NO_RETIRED.retire({one: 3}).retire({two: 1}).head,
            NO_RETIRED.retire({two: 1}).retire({one: 2}).retire({one: 3}).head,
        }
        self.assertEqual(len(names), 1)
        self.assertNotIn(NO_RETIRED.retire({one: 2, two: 1}).head, names)

    def test_an_unknown_marker_stays(self) -> None:
        """Nothing covers it, so no old value is shown to its holder as fresh."""
        retired = NO_RETIRED.retire({kvs.ACTORS[0]: 3})
        packed = retired.pack({kvs.ACTORS[0]: 3, kvs.ACTORS[1]: 1}, retired.head)
        self.assertTrue(has_marker(NO_RETIRED.unpack(packed)))
        self.assertFalse(has_marker(retired.unpack(packed)))

    def test_who_writes_after_all_stands_in_vectors_again(self) -> None:
        """A retired actor that writes again only costs its entry in vectors."""
        actor = kvs.ACTORS[0]
        retired = NO_RETIRED.retire({actor: 3})
        packed = retired.pack({actor: 4}, retired.head)
        self.assertEqual(packed[actor], 4)
        self.assertEqual(retired.unpack(packed), {actor: 4})

    def test_a_log_that_lies_is_refused(self) -> None:
        """A generation's name means the same everywhere."""
        first = NO_RETIRED.retire({kvs.ACTORS[0]: 3})
        log = msgspec.msgpack.decode(first.retire({kvs.ACTORS[1]: 1}).encode())
        head, generations = log
        less = retired_actors._name(head, {kvs.ACTORS[0]: 3}, {kvs.ACTORS[0]: 2})
        lies = (
            ["0" * 16, generations],
            [head, generations[1:]],
            [less, [*generations, [less, head, {kvs.ACTORS[0]: 2}]]],
            [head, [generations[0], ["0" * 16, generations[0][0], {}]]],
            [head, [generations[0], [head, generations[0][0], {kvs.ACTORS[1]: 2}]]],
            [head, [*generations, ["1" * 16, "", {"no actor": 1}]]],
            [head, 1],
        )
        for lie in lies:
            encoded = msgspec.msgpack.encode(lie)
            self.assertRaises(BadPeerMessage, Retired.decode, encoded)
        self.assertRaises(BadPeerMessage, Retired.decode, b"\xc1")


class MayRetireTests(SynchronousTestCase):
    """``may_retire``."""

    def test_only_actors_that_write_no_more_and_that_all_members_have(self) -> None:
        """
        An actor does not retire while it writes, or while a member may lack its writes.
        """
        done, writing, lacked, heard = kvs.ACTORS[:4]
        vv = {done: 2, writing: 1, lacked: 5, heard: 1}
        found = may_retire(
            vv,
            clock={**vv, heard: 2},
            stable={**vv, lacked: 4},
            writing={writing},
        )
        self.assertEqual(found, {done: 2})


def _layered(retired: VersionVector, more: VersionVector) -> VersionVector:
    return NO_RETIRED.retire(retired).layered(join(retired, more))


class LayeredTests(SynchronousTestCase):
    """Vectors in memory share the entries of a generation."""

    @given(kvs.vectors(), kvs.vectors(), kvs.vectors(), kvs.vectors())
    def test_like_dicts(
        self, a: VersionVector, b: VersionVector, x: VersionVector, y: VersionVector
    ) -> None:
        """
        Layered vectors act like dicts with equal, later, unrelated and no bases, and
        with writes after retiring.
        """
        vectors = [_layered(base, y) for base in (a, b, join(a, b), {})]
        self.assertEqual(dict(vectors[0]), join(a, y))
        for left, right in product([*vectors, _layered(a, x)], repeat=2):
            one, other = dict(left), dict(right)
            self.assertEqual((len(left), left == right), (len(one), one == other))
            self.assertEqual(leq(left, right), leq(one, other))
            self.assertEqual(join(left, right) is left, leq(other, one))
            self.assertEqual(dict(join(x, left, right)), join(x, one, other))
            self.assertEqual(count_writes(left), sum(one.values()))
            for function in join, meet, lacking:
                self.assertEqual(dict(function(left, right)), function(one, other))
            for dot in other.items():
                self.assertEqual(dict(including(left, dot)), including(one, dot))

    def test_encoders(self) -> None:
        """An encoder writes all entries, or fails."""
        vector = _layered({Actor("a"): 1}, {Actor("b"): 2})
        self.assertRaises(TypeError, msgspec.json.encode, vector)
        encoded = msgspec.json.encode(vector, enc_hook=as_dict)
        self.assertEqual(encoded, b'{"a":1,"b":2}')
