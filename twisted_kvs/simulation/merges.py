"""
Checks of values that merge (R32 to R34), against the specification in ``ledger.py``.

Whenever a node changes, each value must show exactly the effects of the writes that its
VV covers.  ``bounds`` has the exceptions; ``docs/guarantees.md`` names each of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from twisted_kvs.core.causality import (
    Actor,
    Dot,
    Name,
    VersionVector,
    actor_name,
    both_actors,
)
from twisted_kvs.core.replica import Replica
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import Antichain, Version, visible, winner
from twisted_kvs.requests.minting import OpenBatch
from twisted_kvs.requests.request import KeyRequest

from .cluster import Process, SimulatedCluster
from .ledger import Booking, Bounds, Effect, ends_whole, is_plain, numbers_of
from .one_redis import Words
from .oracle import Oracle, Write, above, after, covered, joined
from .outdated import Outdated
from .scripts import renews
from .violation import Violation, checking

KEYS = COUNTER, HASH, SET, ZSET = "m.counter", "m.hash", "m.set", "m.zset"
"""The keys whose commands the ledger knows."""
RACED_KEYS = "m.r0", "m.r1"
"""Those that racing clients increment; ``one_redis.py`` knows their commands."""


class Merges:
    """Sees the commands that nodes execute, and judges what the nodes show."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        oracle: Oracle,
        events: Counter[str],
        mint: Callable[[Version], None],
    ) -> None:
        """:param mint: tells the oracle of a version."""
        self._cluster, self._oracle, self._events = cluster, oracle, events
        self._mint = mint
        oracle.merging.update(KEYS, RACED_KEYS)
        self._entries: dict[Dot, Booking] = {}
        self._stable: dict[Process, VersionVector] = {}
        self._settled: set[Booking] = set()
        """The entries that have been stable at any node."""
        self._had: dict[Name, set[Booking]] = {}
        """The entries that any process of a node has covered, and may have reported."""
        self.outdated = Outdated(cluster)
        self._ahead: set[Actor] = set()
        """Processes whose stamps a value may have raised to another clock (R34)."""
        self._judged: set[tuple[object, ...]] = set()
        self.executions: dict[Words, list[tuple[Process, Write]]] = {}
        """The versions that each command has gone into."""

    def watch(self, process: Process) -> None:
        """See the requests that a process executes; its versions do not name them."""
        self.outdated.started(process)
        minting = process.node.writes._execution._minting
        vars(minting)["mint"] = partial(self._execute, process, minting.mint)

    def _execute(
        self, process: Process, mint: Callable[[OpenBatch], None], batch: OpenBatch
    ) -> None:
        replica = process.node.replica
        before = {
            key: (one.request, replica.chains.applied(key))
            for one in batch.accepted
            for key in one.request.keys
            if key in KEYS or key in RACED_KEYS
        }
        mint(batch)
        # The timers of a killed process still fire, but nothing leaves it.
        if not before or self._cluster.process(process.node) is None:
            return
        try:
            for version in replica.uncommitted():
                self._mint(version)
            for key, (request, chain) in before.items():
                for version in replica.chains.applied(key):
                    if all(version.dot != old.dot for old in chain):
                        with checking("merging"):
                            self._made(process, version, chain, _commands(request, key))
        except Violation as violation:
            # Not raised here: the node would answer its client with it.
            self._cluster.deaths.append(violation)

    def _made(
        self, process: Process, version: Version, chain: Antichain, run: list[Words]
    ) -> None:
        """Record a version that commands have made of a chain."""
        write, now = (
            self._oracle.writes[version.dot],
            self._cluster.wall_us(process.name),
        )
        kept = any(map(renews, run)) and write.ts in [old.ts for old in chain]
        assert kept or write.ts == now, f"{write} was made at {now}"
        if self._has_many_writers(self._oracle.by_key[write.key]):
            self._ahead.update(both_actors(write.actor))
        if write.key not in KEYS:
            return
        entry = Booking(write, latest_us=self._cluster.latest_us[process.name])
        if write.actor in self._ahead:
            entry.latest_us = self._oracle.latest_us()
        for old in chain:
            entry.take(self._entry(old.dot))
        replica, had = process.node.replica, set(entry.added)
        known = self._known(write.key, replica.applied.vv, but=write)
        must, may = self.bounds(known, replica.cuts.known, chain)
        entry.unsure |= (had & may) - must
        shown = visible(chain)
        if shown is not None and 0 < shown.expires <= now:
            entry.remove()
        for words in run:
            entry.run(words)
            self.executions.setdefault(words, []).append((process, write))
        if ends_whole(run):
            # It also replaces what its client knows and its node lacks.
            for other in self._known(write.key, write.past, but=write):
                if other not in known:
                    entry.unsure |= other.added - had
                    entry.undone |= other.removed - entry.removed
        lives = [now + 1000 * int(words[2]) for words in run if renews(words)]
        lives += [0, EMPTIED, shown.expires if shown else 0]
        assert write.value is None or write.expires in lives, f"{write}: not {lives}"
        self._add(entry)
        self._events["merged"] += len(chain) > 1

    def _has_many_writers(self, writes: Iterable[Write]) -> bool:
        """Return whether a value with these writes does not keep all writers apart."""
        writers: set[object] = set()
        for write in writes:
            if is_plain(write):
                # All plain values count as one writer, and so does each expiry (R32).
                writers.update(["plain", write.expires])
            elif write.ts >= 0:
                writers.add(both_actors(write.actor))
        return len(writers) > self._cluster.settings.writers_kept

    def _add(self, entry: Booking) -> None:
        entry.made_at = self._cluster.clock.seconds()
        entry.missed |= {e for e in self._settled if e.write.key == entry.write.key}
        self._entries[entry.write.dot] = entry

    def _entry(self, dot: Dot) -> Booking:
        """Return the entry of a version; no command has made a seal or a copy (R28)."""
        if dot not in self._entries:
            write = self._oracle.writes[dot]
            entry, writes = Booking(write), self._oracle.by_key[write.key]
            for old in writes[: writes.index(write)]:
                same = (old.value, old.ts) == (write.value, write.ts)
                if same and write.ts >= 0 and covered(old, write.past):
                    entry.take(self._entry(old.dot))
            if write.ts < 0:
                entry.unsure |= self._expired_under(write)
            self._add(entry)
        return self._entries[dot]

    def _expired_under(self, seal: Write) -> set[Effect]:
        """Return what a seal replaces because it has expired."""
        oracle, found = self._oracle, set[Effect]()
        # The node of the seal may still count writes that others have given up.
        with_all = oracle.live_under(seal.key, seal.past, [{}])
        for sealed in (oracle.live(seal.key, seal.past), *with_all):
            is_over = _expired(sealed, oracle.latest_us())
            for old in sealed if is_over else filter(self._has_expired, sealed):
                if old is not seal:
                    found |= self._entry(old.dot).live
        return found

    def _has_expired(self, version: Version | Write) -> bool:
        return EMPTIED < version.expires <= self._oracle.latest_us()

    def _known(
        self, key: str, vector: VersionVector, *, but: Write | None = None
    ) -> list[Booking]:
        writes = self._oracle.by_key.get(key, ())
        return [
            self._entry(w.dot) for w in writes if covered(w, vector) and w is not but
        ]

    def bounds(
        self,
        known: Sequence[Booking],
        cuts: VersionVector,
        siblings: Sequence[Version | Write] = (),
    ) -> Bounds:
        """Return what a node must and may show that covers these entries."""
        kept = [entry for entry in known if not above(entry.write.dot, cuts)]
        live, removed, unsure = set[Effect](), set[Effect](), set[Effect]()
        for entry in known:
            unsure |= entry.unsure
            if entry in kept:
                live |= entry.added
                removed |= entry.removed
            elif entry.write.ts < 0:
                # A seal that was given up takes effect with a full join (R28).
                for sealed in self._known(entry.write.key, entry.write.past):
                    unsure |= sealed.added
            elif any(s.write.ts < 0 and after(s.write, entry.write) for s in kept):
                # A removal that was compacted on its side returns without a copy.
                unsure |= entry.removed
        if kept:
            # A version may come after a compacted removal that has not arrived yet.
            named = joined(*[entry.write.past for entry in kept])
            for other in self._known(kept[0].write.key, named):
                if other not in known:
                    unsure |= other.removed | other.unsure
        if len(siblings) > 1:
            # A join may take a sibling that has expired for deleted.
            for one in filter(self._has_expired, siblings):
                unsure |= self._entry(one.dot).live
        undone = set[Effect](), self._undone(kept, siblings)
        for lost, back in (self._outranked(kept), self._too_late(kept, known), undone):
            unsure |= lost | back
            removed -= back
        return Bounds(live - removed - unsure, live - removed)

    def _undone(
        self, known: Sequence[Booking], siblings: Sequence[Version | Write]
    ) -> set[Effect]:
        """Return what a sibling contains, and only a replaced version had removed."""
        undone = {effect for entry in known for effect in entry.undone}
        if not undone:
            return undone
        entries = [self._entry(one.dot) for one in siblings]
        contained = {effect for entry in entries for effect in entry.live}
        return (undone & contained).difference(*[entry.removed for entry in entries])

    def _outranked(self, known: Sequence[Booking]) -> tuple[set[Effect], set[Effect]]:
        """Return the plain values that timestamps may hide, and may show again (R5)."""
        lost, back = set[Effect](), set[Effect]()
        plain = [entry for entry in known if is_plain(entry.write)]
        # A copy (R28) may be all that is left of a plain value.
        values = {e for entry in known for e in entry.added if is_plain(e.origin)}
        for entry in plain:
            for effect in values - entry.live:
                if effect.origin.ts <= entry.write.ts:
                    lost.add(effect)
                elif effect in entry.removed and any(
                    effect in other.live
                    and other.write is not effect.origin
                    and not after(entry.write, other.write)
                    for other in known
                ):
                    back.add(effect)
        return lost, back

    def _too_late(
        self, known: Sequence[Booking], named: Sequence[Booking]
    ) -> tuple[set[Effect], set[Effect]]:
        """
        Return what may be ignored, and come back, when history was dropped (R34).

        :param named: these, and what was given up; its writers are in its copies (R28).
        """
        lost, back = set[Effect](), set[Effect]()
        outdated, set_back = self.outdated, self._cluster.set_back
        # It takes a seal or another write to drop history.
        last = max([entry.made_at for entry in known], default=0.0)
        revivable = {e for e, since in outdated.revivable.items() if since <= last}
        for entry in known:
            name = actor_name(entry.write.actor)
            late = outdated.has_strayed(name) or name in set_back
            missed = entry.missed.intersection(known) if late or revivable else set()
            for other in missed:
                back |= entry.live & other.removed & revivable
            before = entry.missed.intersection(named) if late else ()
            if self._has_many_writers([other.write for other in before]):
                # A copy (R28) also stands for the writes that were given up.
                others = {one.write for one in known if one is not entry}
                lost |= {e for e in entry.added if e.origin not in others}
                back |= {e for o in missed for e in o.live & entry.removed}
        return lost, back

    def look(self, changed: Iterable[Replica]) -> None:
        """Check the replicas that have changed in this step."""
        self.outdated.look()
        if not self._entries:
            return
        for process in self._cluster.processes:
            stable = process.node.replica.editor._known.stable
            if stable != self._stable.get(process):
                self._stable[process] = stable
                self._settle(process, stable)
        for process in self._cluster.processes:
            if self.outdated.concerns(process.name):
                self._note_copies(process)
        with checking("merging"):
            for replica in changed:
                for key in KEYS:
                    self._judge(replica, key)

    def _settle(self, process: Process, stable: VersionVector) -> None:
        """Note which writes a node lacks when it may drop the history of others."""
        state = process.node.replica.applied
        for key in KEYS if stable else ():
            settled = self._known(key, stable)
            self._settled.update(settled)
            for write in self._oracle.by_key.get(key, ()):
                if not covered(write, state.vv) or above(write.dot, state.cuts):
                    self._entry(write.dot).missed.update(settled)

    def _note_copies(self, process: Process) -> None:
        """Note which writes a node lacks that the others may not wait for."""
        state = process.node.replica.applied
        # The report of an earlier process may still make a write stable.
        due = self._settled.union(self._had.get(process.name, ()))
        for key in KEYS:
            held = self._known(key, state.vv)
            lacked = [e for e in due.difference(held) if e.write.key == key]
            if held and lacked:
                self.outdated.note(process.name, held, lacked)

    def _judge(self, replica: Replica, key: str) -> None:
        state, chain = replica.applied, replica.chains.applied(key)
        known = self._known(key, state.vv)
        self._had.setdefault(replica.name, set()).update(known)
        seen = (*[v.dot for v in chain], frozenset(state.cuts.items()), *known)
        if not known or seen in self._judged:
            return
        self._judged.add(seen)
        shown = visible(chain)
        try:
            self.bounds(known, state.cuts, chain).demand(
                numbers_of(shown.value if shown else None)
            )
        except AssertionError as error:
            raise AssertionError(f"{key} at {replica.name}: {error}") from None
        lives = [0, *[version.expires for version in chain]]
        assert not shown or shown.expires in lives, f"{shown} expires not at {lives}"
        self._events["joins judged"] += len(chain) > 1

    def hidden_by(
        self, seal: Version, live: list[Write], cuts: VersionVector, passed_us: int
    ) -> list[Dot]:
        """Return the writes that must still be shown, of those that a seal replaces."""
        if seal.key not in KEYS or _expired(live, passed_us):
            return []
        must = self.bounds(self._known(seal.key, seal.past), cuts, live).must
        return sorted(effect.origin.dot for effect in must)


def _expired(siblings: Sequence[Write], wall_us: int) -> bool:
    """Return whether a value has expired; the ledger does not know times to live."""
    chain = [
        Version(w.actor, w.counter, w.key, w.value, w.ts, {}, w.expires)
        for w in siblings
    ]
    won = winner(tuple(chain))
    return won is not None and EMPTIED < won.expires <= wall_us


def _commands(request: KeyRequest, key: str) -> list[Words]:
    """Return the commands of a request that name a key; an HTTP write counts as one."""
    if not request.options.steps:
        value = next(write.value for write in request.writes if write.key == key)
        return [("SET", key, value.strip(b'"').decode()) if value else ("DEL", key)]
    return [
        (name.decode().upper(), *[word.decode() for word in words])
        for step in request.options.steps
        for name, words, *_ in step.commands
        if key.encode() in words
    ]
