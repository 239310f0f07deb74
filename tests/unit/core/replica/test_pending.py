"""Antichains that are applied and not yet durable (R6)."""

from __future__ import annotations

from operator import itemgetter

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support import strategies as kvs
from tests.support.core.replica.disk import Disk, State
from tests.support.outlines import no_load
from twisted_kvs.core.causality import Actor, Dot, VersionVector, covers, join
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.versions import (
    SEAL_TS,
    Antichain,
    Outlines,
    Version,
    insert,
    maximal,
)

KEYS = ("k", "l")


class Naive:
    """The same thing, by a copy of the whole state for every commit."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self.pending = PendingSiblings(disk)
        self.commits: list[tuple[int, State]] = []
        self.last = 0
        self.open = False
        self.forgetting = False
        self.vv: VersionVector = {}
        """Of the durable state."""
        self.only_writes: set[int] = set()
        """Commits that neither make a stage valid nor forget everything."""

    @property
    def applied(self) -> State:
        """The state after all that was done."""
        return self.commits[-1][1] if self.commits else self.disk.state

    def _begin(self) -> None:
        if not self.open:
            self.last += 1
            self.commits.append((self.last, dict(self.applied)))
            self.open = True

    def seal(self) -> None:
        """What comes now goes into the next commit."""
        self.open = False

    def write(self, version: Version) -> None:
        """Merge one version in the commit that is being collected."""
        self._begin()
        self.only_writes.add(self.last)
        key = version.key
        read = self.pending.applied(key)
        siblings = insert(read, version)
        before = self._before(key)
        self.applied[key] = tuple(map(no_load, siblings))
        known = read if version.counter % 2 else None
        self.pending.change(key, siblings, self.last, before=known)
        difference = self.pending.difference(key, self.last)
        assert {v.dot for v in difference.inserted} == dots(siblings) - dots(before)
        assert dots(tuple(difference.removed)) == dots(before) - dots(siblings)
        assert not difference.without_past

    def _before(self, key: str) -> Antichain:
        state = self.commits[-2][1] if len(self.commits) > 1 else self.disk.state
        return state.get(key, ())

    def validate(self, stage: int, covered: VersionVector) -> None:
        """Make a stage valid, in a commit of its own, when its parts are durable."""
        self.seal()
        if self.forgetting:
            self.publish()
        self._begin()
        for key, siblings in self.disk.stages.get(stage, {}).items():
            new = (v for v in siblings if not covers(covered, v.dot))
            self.applied[key] = maximal((*self.applied.get(key, ()), *new))
        self.pending.validate(stage, covered, commit=self.last)
        self.seal()

    def forget_all(self) -> None:
        """Drop everything, where nothing is under way."""
        if self.commits:
            return
        self._begin()
        self.applied.clear()
        self.pending.forget_all(self.last)
        self.seal()
        self.forgetting = True

    def publish(self) -> None:
        """The oldest commit is durable."""
        if len(self.commits) > self.open:
            number, self.disk.state = self.commits.pop(0)
            self.pending.published(number)
            self.forgetting = False

    def fail(self) -> None:
        """The oldest commit failed."""
        self.commits.clear()
        self.seal()
        self.forgetting = False
        self.pending.clear()

    def check(self) -> None:
        """Both agree."""
        for key in KEYS:
            applied, durable = self.applied, self.disk.state
            assert dots(self.pending.applied(key)) == dots(applied.get(key, ()))
            assert dots(self.pending.durable(key)) == dots(durable.get(key, ()))
        self._check_list()
        if not self.commits:
            assert len(self.pending) == 0

    def _check_list(self) -> None:
        """A list shows the durable state, even if the disk is one commit ahead."""
        durable = {
            key: dots(siblings) for key, siblings in self.disk.state.items() if siblings
        }
        if self.commits and self.commits[0][0] in self.only_writes:
            self.disk.written = self.commits[0][1]
        for first in ("", KEYS[-1]):
            found = list(self.pending.lister()(first))
            assert found == sorted(found, key=itemgetter(0))
            shown = {key: dots(siblings) for key, siblings in found if siblings}
            assert shown == {k: v for k, v in durable.items() if k >= first}
        self._check_changes()
        self.disk.written = None

    def _check_changes(self) -> None:
        """No change up to the durable VV is missing, whatever the disk shows early."""
        found = sorted((v.dot, k) for k, c in self.disk.state.items() for v in c)
        self.vv = join(self.vv, *(dict([dot]) for dot, _ in found))
        assert self.pending.changed({}, self.vv, examined_max=100) == (found, None)
        part, last = self.pending.changed({}, self.vv, examined_max=1)
        assert part == [x for x in found if last is None or x[0] <= last]
        if found:
            done = dict([found[0][0]])
            left = [x for x in found if not covers(done, x[0])]
            assert self.pending.changed(done, self.vv, examined_max=100)[0] == left


def dots(siblings: Outlines) -> set[Dot]:
    """Return what is in an antichain."""
    return {version.dot for version in siblings}


STEPS = st.lists(
    st.sampled_from(["write", "write", "seal", "publish", "stage", "forget", "fail"]),
    min_size=12,
    max_size=40,
)


class PendingTests(SynchronousTestCase):
    """``PendingSiblings`` against a copy of everything."""

    @given(kvs.histories(writes_max=12, keys=KEYS), STEPS, st.data())
    def test_both_states_are_what_copies_of_everything_show(
        self, written: list[Version], steps: list[str], data: st.DataObject
    ) -> None:
        """Applied and durable are right at every moment, for every key."""
        world = Naive(Disk())
        coming = iter(written)
        for number, step in enumerate(steps):
            version = next(coming, None) if step in ("write", "stage") else None
            if step == "write" and version is not None:
                world.write(version)
            elif step == "stage" and version is not None:
                staged = [version, *(v for _, v in zip(range(2), coming, strict=False))]
                world.disk.stages[number] = {
                    key: maximal(v for v in staged if v.key == key) for key in KEYS
                }
                covered = dict([version.dot]) if data.draw(st.booleans()) else {}
                world.validate(number, covered)
            elif step == "seal":
                world.seal()
            elif step == "publish":
                world.publish()
            elif step == "forget":
                world.forget_all()
            elif step == "fail":
                world.fail()
            world.check()
        world.seal()
        while world.commits:
            world.publish()
            world.check()
        assert len(world.pending) == 0


class LookupTests(SynchronousTestCase):
    """Lookups that need no values."""

    @given(kvs.histories(keys=KEYS))
    def test_versions_without_values(self, history: list[Version]) -> None:
        """The causal payload for a ``DEL`` of many keys needs none of their values."""
        disk = Disk()
        disk.state = {k: maximal(v for v in history if v.key == k) for k in KEYS}
        outlines = dict(disk.listed("", values=False))
        vars(disk).update(
            versions_of=lambda keys: {k: outlines.get(k, ()) for k in keys},
            versions=self.fail,
            load=self.fail,
        )
        pending, keys = PendingSiblings(disk), ["absent", *KEYS, "none"]
        pending.prepare(keys)
        found = [version for key in keys for version in pending.durable(key)]
        stored = [version for key in KEYS for version in disk.state[key]]
        self.assertEqual([v.upto for v in found], [v.upto for v in stored])


class ListingTests(SynchronousTestCase):
    """Listings without values."""

    def test_values_of_siblings_can_be_loaded(self) -> None:
        """Whether a read shows a key with siblings depends on their values (R32)."""
        actors = Actor("10.0.0.1:80#01"), Actor("10.0.0.2:80#01")
        stored = [Version(one, 1, "k", b"1", ts, {}) for ts, one in enumerate(actors)]
        disk = Disk()
        disk.state = {"k": tuple(stored)}
        pending = PendingSiblings(disk)
        ((_, siblings),) = pending.lister(applied=False, values=False)("k")
        loaded = pending.values.whole(siblings)
        self.assertEqual([version.value for version in loaded], [b"1", b"1"])


class RangeTests(SynchronousTestCase):
    """Seals that a commit drops while their keys are read and written."""

    def test_a_seal_is_removed_once(self) -> None:
        """No write removes it again, and afterwards no key has it."""
        one, other = Actor("10.0.0.1:80#01"), Actor("10.0.0.2:80#01")
        seals = [Version(one, n, key, None, SEAL_TS, {}) for n, key in enumerate("klm")]
        disk = Disk()
        disk.state = {seal.key: (seal,) for seal in seals}
        pending = PendingSiblings(disk)
        pending.drop_seals([(seal.dot, seal.key) for seal in seals], 1)
        later = Version(other, 1, "k", b"1", 5, {one: 2})
        concurrent = Version(other, 2, "l", b"1", 5, {})
        for version in later, concurrent:
            siblings = insert(pending.applied(version.key), version)
            pending.change(version.key, siblings, 2)
        self.assertEqual(pending.difference("kl", 2).removed, [])
        self.assertEqual(pending.durable("m"), (seals[2],))
        disk.state = {}
        pending.published(1)
        self.assertEqual([*map(pending.durable, "klm")], [(), (), ()])
        self.assertEqual([*map(pending.applied, "kl")], [(later,), (concurrent,)])
