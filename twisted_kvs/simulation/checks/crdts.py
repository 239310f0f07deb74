"""
Checks that a CRDT shows what its commands add up to, however its siblings were merged.

Whenever a node changes, each CRDT must show exactly the effects (additions and
increments) of the writes that the node's version vector covers.  ``model/crdt_spec.py``
specifies these effects, and ``model/crdt_ttl.py`` the allowed TTLs.
``CrdtChecks.bounds`` has the exceptions, which apply to single effects;
``docs/guide/guarantees.md`` names each of them.

A large collection has its items in pages, and a head under its key.  The same model
applies.  Each method that allows such a collection a further deviation mentions pages
in its docstring.

Each stored version has a ``ModelVersion``, with each ``Effect`` that it has seen.

Rules: R5, winner; R32, join; R33, changes of CRDTs; R34, garbage collection in CRDTs;
R45, eviction; R47, pages; R63, TTLs of fields; R65, clears.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from itertools import permutations

from twisted_kvs.core.causality import (
    Actor,
    Dot,
    VersionVector,
    actor_name,
    both_actors,
)
from twisted_kvs.core.crdt.contents import has_field_ttls, is_paged
from twisted_kvs.core.crdt.field_ttls import expiries_of, read_only
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import (
    CLOCK_SLACK_US,
    Antichain,
    Version,
    has_crdt,
    lost_to_eviction,
    visible,
    winner,
)
from twisted_kvs.simulation.excuses.events import Event
from twisted_kvs.simulation.model.collection_replies import demand_replies
from twisted_kvs.simulation.model.crdt_spec import (
    NO_TTL,
    STRING,
    TIE_US,
    Bounds,
    Effect,
    FieldTtl,
    ModelVersion,
    Ttl,
    demand_left_out,
    is_plain,
    not_evicted,
    numbers_of,
    replaced_items,
    replaces_whole_value,
)
from twisted_kvs.simulation.model.crdt_ttl import (
    BeforeCommands,
    allowed_ttls,
    has_expired,
    joined_siblings,
    plain_ttl,
    ttls_after,
)
from twisted_kvs.simulation.model.field_ttls import (
    SETS_TTL,
    FieldExpiries,
    after_late_changes,
    set_ttl,
    simplified,
)
from twisted_kvs.simulation.model.linearizability import Words
from twisted_kvs.simulation.model.oracle import (
    Write,
    after,
    covered,
    earlier_than,
    joined,
)
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.redis_calls import renews

from .applied_batch import AppliedBatch
from .facts import Facts
from .pages import (
    PageChecks,
    is_in_pages,
    paging_of,
    trees_in,
    versions_of,
    without_expired,
)

KEYS = COUNTER, HASH, SET, ZSET = "m.counter", "m.hash", "m.set", "m.zset"
"""The keys that are compared with the model, one for each type of CRDT."""
RACED_KEYS = "m.r0", "m.r1"
"""The counters that clients change concurrently, to test linearizability."""
RACED_SETS = "m.s0", "m.s1"
"""The sets that clients change concurrently, to test linearizability."""
HLL = "m.distinct"
"""The key of a HyperLogLog; ``workloads/crdt_clients.py`` checks its count."""


def _key_expiry(version: Version | Write) -> int:
    """Return the end of a key's own TTL, even if all its fields have expired."""
    if version.value and has_field_ttls(version.value):
        return read_only(version.value).history.lifetime.expires
    return version.expires


def _is_emptied_head(siblings: Antichain) -> bool:
    """Whether a key has the head of a hash whose fields have all expired."""
    return not visible(siblings) and paging_of(winner(siblings)) is not None


def _expiries(whole: bytes | None) -> dict[str, float]:
    """Return the expiry time of each item of a value; infinity if it has no TTL."""
    times = {name.decode(): at for name, at in expiries_of(whole or b"").items()}
    return {item: times.get(item, math.inf) for item in numbers_of(whole)}


class CrdtChecks:
    """Checks that each CRDT at each node shows what the executed commands add up to."""

    def __init__(self, facts: Facts, pages: PageChecks) -> None:
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._events, self._verdicts, self._pages = facts.events, facts.verdicts, pages
        self._excuses: dict[Effect, Event] = {}
        """The event that first allowed each effect to be missing, or to come back."""
        facts.oracle.crdt_keys.update(KEYS, RACED_KEYS, RACED_SETS, [HLL])
        self._models: dict[Write, ModelVersion] = {}
        self._stable: dict[Process, VersionVector] = {}
        self._ever_stable: set[ModelVersion] = set()
        """The versions that were ever stable at a node: all members had reported them.
        Their causal history may be dropped.  If a node that lacks them writes later,
        the join may then be inexact."""
        self._raised_actors: set[Actor] = set()
        """The actors whose timestamps may have been raised to another node's clock,
        because they wrote to a CRDT with many writers."""
        self._judged_states: set[tuple[object, ...]] = set()
        self._field_ttls: list[FieldTtl] = []
        self._requests: dict[tuple[str, str], list[ModelVersion]] = {}
        """The versions that each request has made of each key."""
        self._twins: dict[Effect, set[Effect]] = {}
        """For an addition, those of the other tries of its request."""
        self.executions: dict[Words, list[tuple[Process, Write]]] = {}
        """The versions that each command has made, to check that an increment counted
        as often as its reply allows."""

    def simplified(
        self, applied: AppliedBatch, replies: Sequence[tuple[Words, object]]
    ) -> list[Words]:
        """Return the writes of the hash as commands of the model."""
        timed = {ttl.item for ttl in self._field_ttls}
        return list(simplified(replies, timed, applied.wall_us))

    def on_version(
        self,
        applied: AppliedBatch,
        write: Write,
        commands: list[Words],
        *,
        by_redis: bool,
    ) -> None:
        """
        Model a new version, and check its timestamp and TTL.

        :param commands: the commands that have made the version.
        :param by_redis: False if the commands stand for an HTTP write.
        """
        process, siblings, now = (
            applied.process,
            applied.before[write.key],
            applied.wall_us,
        )
        self._check_timestamp(applied, write, commands)
        # Ignore KVS.KEEP: it only protects a recently read key from eviction.
        commands = [words for words in commands if words[0] != "KVS.KEEP"]
        if self._has_many_writers(self._oracle.by_key[write.key]):
            self._raised_actors.update(both_actors(write.actor))
        if write.key not in KEYS:
            return
        model = self._new_model(process, write, now)
        included, model.left_out = self._split_siblings(siblings)
        for old in included:
            model.include(old)
        had, known = set(model.added), self._known(write.key, applied.vv, but=write)
        bounds = self.bounds(known, siblings)
        model.added |= self._revived(known, siblings)[1] & bounds.may
        model.unsure |= (model.added & bounds.may) - bounds.must
        lacked = self._in_missing_pages(known, siblings)
        paging = paging_of(visible(siblings))
        # A command cannot replace what is in a page that its node lacks.
        model.unsure |= {
            e for e in lacked if e.item in replaced_items(commands)
        } & model.live
        bounds = self._unexpired(
            known, Bounds(bounds.must - lacked, bounds.may | lacked)
        )
        ttls = self._check_ttl(siblings, known, bounds)
        # A write of the hash without commands is the primary's cleanup of expired
        # fields.  It removes nothing, however late it is.
        if has_expired(ttls, now) and (commands or write.key != HASH):
            model.remove()
            model.uncounted |= model.added if paging else set()
            bounds, paging = Bounds(set(), set()), None
        shown = visible(siblings) if model.field_ttls and bounds.may else None
        expiries = _expiries(self._pages.whole(shown, applied.siblings_before))
        # A delete reads no pages if all fields have expired.
        reads_pages = by_redis and visible(siblings, wall_us=now)
        for words in commands:
            if words[0] == "DEL" and (paging or _is_emptied_head(siblings)):
                model.uncounted |= lacked if reads_pages else model.added
            for old in model.evicted if words[0] == "DEL" else ():
                model.uncounted |= old.added if is_paged(old.write.value) else set()
            self._run(model, words, expiries)
            self.executions.setdefault(words, []).append((process, write))
        if replaces_whole_value(commands):
            self._replace_lacked(model, known, had)
        joined = joined_siblings(included)
        if all(is_plain(one.write) for one in joined):
            # A plain value does not record whether it ever had a TTL.
            ttls = {ttl if ttl.expires else NO_TTL for ttl in ttls}
        model.ttls_seen = model.ttls_seen.union(*[one.ttls_seen for one in joined])
        keeps_head = not applied.had_all or bool(paging and paging.is_partial)
        before = BeforeCommands(
            ttls, bounds, keeps_head and is_paged(write.value), bool(model.field_ttls)
        )
        self._check_new_ttl(model, ttls_after(commands, before, write, now))
        self._add(model)
        self._events["merged"] += len(siblings) > 1

    def _replace_lacked(
        self, model: ModelVersion, known: Sequence[ModelVersion], had: set[Effect]
    ) -> None:
        """Record that a SET or DEL replaces what is in its past, and its node lacks."""
        write = model.write
        for other in self._known(write.key, write.past, but=write):
            if other not in known:
                model.unsure |= self._excuse(other.added - had, Event.PARTITION)
                model.undone |= other.removed - model.removed

    def on_flush(self, applied: AppliedBatch, tombstone: Write) -> None:
        """Model the derived tombstone of a flush as a DEL."""
        key, actor = tombstone.key, tombstone.actor
        if key in applied.before:
            # The batch has a version of the key, which has deleted what its node had.
            known = self._known(key, applied.vv)
            had = {effect for model in known for effect in model.added}
            self._replace_lacked(self._model_of(tombstone), known, had)
            return
        earlier = {**applied.vv, actor: tombstone.past.get(actor, 0)}
        applied.before[key] = versions_of(self._oracle.live(key, earlier))
        self.on_version(applied, tombstone, [("DEL", key)], by_redis=True)
        del applied.before[key]

    def on_request(self, request_id: str, write: Write) -> None:
        """Record which request has made a version that ``on_version`` has got."""
        if not request_id or (model := self._models.get(write)) is None:
            return
        name = request_id.partition("+")[0], model.write.key
        tries = self._requests.setdefault(name, [])
        tries.append(model)
        own = [e for m in tries for e in m.added if e.origin is m.write]
        for one, other in permutations([e for e in own if not e.is_incr], 2):
            if one.item == other.item != STRING and one.origin is not other.origin:
                self._twins.setdefault(one, set()).add(other)

    def _check_timestamp(
        self, applied: AppliedBatch, write: Write, commands: Sequence[Words]
    ) -> None:
        old_ts = [old.ts for old in applied.before[write.key]]
        names = {words[0] for words in commands}
        if write.key == HASH and names <= {SETS_TTL}:
            assert write.ts in old_ts, f"the renewal {write} has a new timestamp"
            return
        may_renew = names & {"KVS.KEEP", SETS_TTL} or any(map(renews, commands))
        is_old = (
            may_renew and write.ts in old_ts
        ) or write.dot in self._oracle.evictions
        is_raised = is_plain(write) and write.ts - 1 in old_ts
        is_old |= applied.batch.first_us is not None and write.ts <= applied.ts
        assert is_old or is_raised or write.ts == applied.ts, (
            f"{write} was made at {applied.ts}"
        )

    def _run(
        self, model: ModelVersion, words: Words, expiries: dict[str, float]
    ) -> None:
        """:param expiries: the expiry time of each field; this method updates it."""
        if words[0] == SETS_TTL:
            set_ttl(model, words[2], float(words[3]))
            expiries[words[2]] = float(words[3])
            self._field_ttls += model.field_ttls.difference(self._field_ttls)
            self._events["field TTL set"] += 1
            return
        had = set(model.added)
        model.run(words)
        if words[0] == "HINCRBY":
            for ttl in model.field_ttls:
                if ttl.item == words[2] and ttl.expires == expiries.get(ttl.item):
                    ttl.heirs.update(model.added - had)
        elif words[0] == "DEL":
            expiries.clear()
        elif words[0] in {"HSET", "HDEL"}:
            expiries.pop(words[2], None)

    def _fields(self, known: Sequence[ModelVersion], bounds: Bounds) -> FieldExpiries:
        ttls = {ttl for model in known for ttl in model.field_ttls}
        is_hash = known and known[0].write.key == HASH
        effects = {effect for model in known for effect in model.added}
        bounds = after_late_changes(known, bounds)
        return FieldExpiries(ttls, self._field_ttls if is_hash else (), effects, bounds)

    def _unexpired(self, known: Sequence[ModelVersion], bounds: Bounds) -> Bounds:
        """Return bounds in which a field is optional if it has expired by any clock."""
        return self._fields(known, bounds).unexpired(self._oracle.expired_us())

    def _new_model(self, process: Process, write: Write, now: int) -> ModelVersion:
        model = ModelVersion(write, latest_us=self._cluster.latest_us[process.name])
        model.is_behind = now < self._oracle.latest_us() - TIE_US
        if write.actor in self._raised_actors:
            model.latest_us = self._oracle.latest_us()
        if write.key == COUNTER and write.expires != EMPTIED and not is_plain(write):
            model.is_crdt_string = True
        return model

    def check_replies(
        self, applied: AppliedBatch, key: str, replies: Sequence[tuple[Words, object]]
    ) -> None:
        """Check the replies to commands against the value that they ran on."""
        read, siblings, vv = (
            applied.siblings_before,
            applied.siblings_before(key),
            applied.vv,
        )
        shown = visible(siblings, wall_us=applied.wall_us)
        before = numbers_of(
            without_expired(self._pages.whole(shown, read), applied.wall_us)
        )
        # Excuse the replies if the key exists, but the node may lack the pages with its
        # items.
        is_unsure = not before and self._in_missing_pages(
            self._known(key, vv), siblings
        )
        if self._verdicts.judges(
            "merging: replies", Event.PARTITION if is_unsure else None
        ):
            demand_replies(before, [one for one in replies if one[0][0] != "KVS.KEEP"])

    def on_eviction(self, dot: Dot, before: Antichain) -> None:
        """Model an eviction: it has seen no effect, and so removes none."""
        model = self._model_of(self._oracle.writes[dot])
        model.is_eviction = True
        for old in self._split_siblings(before)[0] if has_crdt(before) else ():
            model.evicted |= {old, *old.evicted}

    def _split_siblings(
        self, siblings: Sequence[Version | Write]
    ) -> tuple[list[ModelVersion], set[ModelVersion]]:
        """Return the siblings that a join includes, and the versions it omits."""
        models = [self._model_of(one) for one in siblings]
        if len(models) < 2 or not any(one.evicted for one in models):
            return models, set()
        dots = lost_to_eviction(versions_of(one.write for one in models))
        demand_left_out(models, lost := [m for m in models if m.write.dot in dots])
        included = [one for one in models if one not in lost]
        return included, {old for one in lost for old in (one, *one.sources)}

    def _check_new_ttl(self, model: ModelVersion, allowed: set[Ttl]) -> None:
        """Check that a new version has an allowed TTL, and record those that match."""
        write = model.write
        if write.value is None or (expires := _key_expiry(write)) == EMPTIED:
            return
        model.ttls = {ttl for ttl in allowed if ttl.expires == expires}
        assert model.ttls, f"{write} must have a TTL of {allowed}"
        if is_plain(write):
            model.ttls, model.ttls_seen = {plain_ttl(write)}, set()
        if len(model.ttls) == 1:
            model.ttls_seen |= model.ttls

    def _check_ttl(
        self, siblings: Antichain, known: Sequence[ModelVersion], bounds: Bounds
    ) -> set[Ttl]:
        """Check the TTL that a node shows; return the allowed TTLs that match it."""
        shown, allowed = winner(siblings), self._allowed_ttls(siblings, known, bounds)
        if shown is None or not (visible(siblings) or has_field_ttls(shown.value)):
            return {NO_TTL}
        if len(siblings) > 1 and not visible(siblings):
            allowed |= {NO_TTL}  # Only expired fields are left.
        if any(one.expires > EMPTIED for one in siblings if one.value is not None):
            excuse = self._excuse_of(bounds) or Event.PARTITION
            is_unsure = len({ttl.expires for ttl in allowed}) > 1
            self._verdicts.judges("merging: TTL", excuse if is_unsure else None)
        matching = {ttl for ttl in allowed if ttl.expires == _key_expiry(shown)}
        assert matching, (
            f"{shown.key} expires at {shown.expires}, but {[v.dot for v in siblings]} "
            f"must have a TTL of {allowed}"
        )
        return matching

    def _allowed_ttls(
        self,
        siblings: Sequence[Version | Write],
        known: Sequence[ModelVersion],
        bounds: Bounds,
    ) -> set[Ttl]:
        merged = known if len(siblings) > 1 else ()
        ignored = {one.write for one in merged if self._may_be_ignored(one, known)}
        models, _ = self._split_siblings(siblings)
        may_prune = self._has_many_writers(one.write for one in merged)
        lingering = self._lingering(models)
        return allowed_ttls(models, bounds, ignored, lingering, may_prune=may_prune)

    def _lingering(self, siblings: Sequence[ModelVersion]) -> list[ModelVersion]:
        """
        Return the siblings whose TTL may hold although all their items were replaced or
        removed one by one: a join in pages does not read the items.
        """
        writes = [old.write for old in siblings]
        if len(writes) < 2 or not trees_in(writes):
            return []
        trees = trees_in([visible(versions_of(writes))])
        return [
            old
            for old in siblings
            if trees & trees_in([old.write])
            or (
                trees and old.write.expires != EMPTIED and not is_paged(old.write.value)
            )
        ]

    def _excuse(self, effects: set[Effect], event: Event) -> set[Effect]:
        """Record why these effects may be missing or come back; return them."""
        for effect in effects:
            self._excuses.setdefault(effect, event)
        return effects

    def _excuse_of(self, bounds: Bounds) -> Event | None:
        excuses = map(self._excuses.get, bounds.may - bounds.must)
        return min(filter(None, excuses), default=None)

    def _has_many_writers(self, writes: Iterable[Write]) -> bool:
        """Return whether a CRDT may have dropped the history of some writers."""
        writers: set[object] = set()
        for write in writes:
            if (model := self._models.get(write)) and model.replaces:
                writers.update(["plain", "lagging"] if model.lags else ["plain"])
            if is_plain(write):
                # All plain values together count as one writer.  Each of their distinct
                # expiry times counts as another.
                writers.update(["plain", write.expires])
            elif write.ts >= 0:
                writers.add(both_actors(write.actor))
                # Count a process twice if it may lack pages: it then writes under a
                # second id.
                if (paging := paging_of(write)) and paging.is_partial:
                    writers.add((both_actors(write.actor), "second"))
        return len(writers) > self._cluster.settings.writers_kept

    def _add(self, model: ModelVersion) -> None:
        model.cluster_us = self._oracle.latest_us()
        model.missed |= {e for e in self._ever_stable if e.write.key == model.write.key}
        self._models[model.write] = model

    def _model_of(self, version: Version | Write) -> ModelVersion:
        """Return a version's model; create it if no command wrote the version."""
        if (write := self._oracle.write_of(version)) not in self._models:
            model = ModelVersion(write)
            if write.ts < 0:
                sealed = self._oracle.live(write.key, earlier_than(write))
                _, model.left_out = self._split_siblings(sealed)
                expired = self._expired_under(write)
                model.unsure |= self._excuse(expired, Event.PARTITION)
            elif is_plain(write) and write.value is not None:
                model.ttls = model.ttls_seen = {plain_ttl(write)}
            elif write.value and self._may_settle(write):
                self._model_merge(model)
            self._add(model)
        return self._models[write]

    def _may_settle(self, write: Write) -> bool:
        is_flushed = any(one.flush for one in self._oracle.by_key[write.key])
        return is_flushed and write.dot not in self._oracle.evictions

    def _model_merge(self, model: ModelVersion) -> None:
        """Model the join of siblings that a replica stores when it settles a clear."""
        write = model.write
        siblings = self._oracle.live(write.key, earlier_than(write))
        known = self._known(write.key, earlier_than(write))
        included, model.left_out = self._split_siblings(siblings)
        for old in included:
            model.include(old)
            model.is_crdt_string |= old.is_crdt_string
            model.ttls_seen |= old.ttls_seen
        bounds = self.bounds(known, siblings)
        model.unsure |= (model.added & bounds.may) - bounds.must
        ttls = self._allowed_ttls(siblings, known, self._unexpired(known, bounds))
        model.ttls = {one for one in ttls if one.expires == _key_expiry(write)} or ttls

    def _expired_under(self, seal: Write) -> set[Effect]:
        """
        Return the effects that had expired when compaction wrote ``seal``, the
        tombstone that replaces their versions.
        """
        now_us = self._oracle.expired_us()
        known = self._known(seal.key, earlier_than(seal))
        live = self._oracle.live(seal.key, earlier_than(seal))
        bounds = self._unexpired(known, all_bounds := self.bounds(known, live))
        ttls = self._allowed_ttls(live, known, bounds)
        return (all_bounds.must - bounds.must) | {
            effect
            for model in [self._model_of(one) for one in live]
            if has_expired(ttls | model.ttls, now_us)
            for effect in model.live
        }

    def _known(
        self, key: str, vector: VersionVector, *, but: Write | None = None
    ) -> list[ModelVersion]:
        writes = self._oracle.by_key.get(key, ())
        return [
            self._model_of(w) for w in writes if covered(w, vector) and w is not but
        ]

    def bounds(
        self, known: Sequence[ModelVersion], siblings: Sequence[Version | Write]
    ) -> Bounds:
        """
        Return the effects that a node must show, and those that it may show.

        :param known: the versions of the key that the node's version vector covers.
        """
        # Look at the pasts, too: a version may come after a compacted removal that has
        # not arrived yet.
        past = joined(*[model.write.past for model in known])
        in_pasts = self._known(known[0].write.key, past) if known else []
        missing = [other for other in in_pasts if other not in known]
        evictions = [one for one in (*known, *missing) if one.is_eviction]
        evicted_removals, revived = self._revived(known, siblings)
        # A clear also removes what its node lacked, and a later eviction has not seen.
        flushed = [e for one in known if one.write.flush for e in one.unsure]
        known, missing = not_evicted(known, evictions), not_evicted(missing, evictions)
        included, left_out = self._split_siblings(siblings)
        left_out = left_out.union(*[one.left_out for one in (*known, *missing)])
        known = [one for one in known if one in included or one not in left_out]
        live, removed, unsure = set[Effect](), set[Effect](), set(flushed)
        for model in known:
            live |= model.added
            removed |= model.removed
            unsure |= model.unsure
        unsure |= self._excuse(evicted_removals | (revived - live), Event.PARTITION)
        live |= revived
        for other in missing:
            unsure |= self._excuse(other.removed | other.unsure, Event.PARTITION)
        for event, (lost, back) in (
            (Event.CLOCK_ERROR, self._outranked(known)),
            (Event.CLOCK_ERROR, self._too_late(known, [*known, *missing])),
            (
                Event.PARTITION,
                (self._expired_effects(siblings), self._undone(known, siblings)),
            ),
        ):
            unsure |= self._excuse(lost | back, event)
            removed -= back
        # A removal that has seen one try of a request may remove the other one, too.
        twins = {t for e in removed | unsure for t in self._twins.get(e, ())}
        unsure |= self._excuse(twins - removed, Event.REPEATED_REQUEST)
        removed |= self._overwritten(live, included)
        back = self._excuse(self._recounted(known, live - removed), Event.PARTITION)
        return Bounds(live - removed - unsure, (live - removed) | back)

    def _overwritten(
        self, effects: set[Effect], siblings: Sequence[ModelVersion]
    ) -> set[Effect]:
        """Return the SETs that lose against a sibling which a later SET or DEL made."""
        return {
            effect
            for effect in effects
            if effect.is_set and (earlier := self._models.get(effect.origin))
            for later in siblings
            if later.ends_replaced and effect not in later.live
            if later.write.ts > earlier.cluster_us + TIE_US
            if not (earlier.lags or self._may_not_compete(earlier, later))
        }

    def _may_not_compete(self, *models: ModelVersion) -> bool:
        """Return whether a CRDT is dated before stamps that its value may prune."""
        return any(
            not is_plain(model.write)
            and model.write.ts < model.cluster_us
            and self._has_many_writers(old.write for old in model.sources)
            for model in models
        )

    def _recounted(
        self, known: Sequence[ModelVersion], live: set[Effect]
    ) -> set[Effect]:
        """
        Return the removed increments in pages that may reappear.  That needs two
        things: the removal did not record their sum, and their process incremented the
        item again before it saw the removal.
        """
        gone = {e for model in known for e in model.uncounted if e.is_incr} - live
        back, to_visit = set[Effect](), [e for e in live if e.is_incr]
        while gone and to_visit:
            later = to_visit.pop()
            actors = both_actors(later.origin.actor)
            if (model := self._models.get(later.origin)) is not None:
                found = {e for e in gone & model.live if e.item == later.item}
                found = {e for e in found if e.origin.actor in actors}
                back, gone, to_visit = back | found, gone - found, [*to_visit, *found]
        return back

    def _revived(
        self, known: Sequence[ModelVersion], siblings: Sequence[Version | Write]
    ) -> tuple[set[Effect], set[Effect]]:
        """
        Return what the evicted writers of revived pages did, as (removed effects, added
        effects).

        An eviction replaces only a collection's head, so a concurrent write can bring
        its pages back.
        """
        gone, added = set[Effect](), set[Effect]()
        evictions = [old for old in known if old.is_eviction]
        if trees := trees_in(siblings) if evictions else None:
            for old in set(known).difference(not_evicted(known, evictions)):
                if any(
                    tree in trees for tree, _ in self._pages.written_with(old.write)
                ):
                    gone, added = gone | old.removed | old.unsure, added | old.added
                    gone = gone.union(*[ttl.effects for ttl in old.field_ttls])
        return gone, added

    def _in_missing_pages(
        self, known: Sequence[ModelVersion], siblings: Sequence[Version | Write]
    ) -> set[Effect]:
        """
        Return the effects of the items in pages that a node lacks, although it has a
        later head.  Until the pages arrive, the node may show or omit each of these
        effects.
        """
        heads = [self._model_of(one) for one in siblings if is_paged(one.value)]
        missing = {source for one in heads for source in one.sources}.difference(known)
        addresses = [p for one in missing for p in self._pages.written_with(one.write)]
        effects = {e for one in (*known, *missing) if addresses for e in one.added}
        lacked = {effect for effect in effects if is_in_pages(effect.item, addresses)}
        return self._excuse(lacked, Event.PARTITION)

    def _expired_effects(self, siblings: Sequence[Version | Write]) -> set[Effect]:
        """Return the effects of each sibling that had expired when another was made."""
        models = [self._model_of(old) for old in siblings]
        return {
            effect
            for old in models
            if any(has_expired(old.ttls, e.cluster_us) for e in models if e is not old)
            for effect in old.live
        }

    def _undone(
        self, known: Sequence[ModelVersion], siblings: Sequence[Version | Write]
    ) -> set[Effect]:
        """
        Return the removed effects that may come back.

        That happens if a SET or DEL has replaced the removing version at a node that
        had not received it: then one sibling still contains the effects, and none
        records their removal.
        """
        undone = {effect for model in known for effect in model.undone}
        if not undone:
            return undone
        models = [self._model_of(one) for one in siblings]
        contained = {effect for model in models for effect in model.live}
        return (undone & contained).difference(*[model.removed for model in models])

    def _outranked(
        self, known: Sequence[ModelVersion]
    ) -> tuple[set[Effect], set[Effect]]:
        """
        Return (lost, back): the plain values that may lose to a write with a higher
        timestamp, and the overwritten values that may win again by their timestamp.
        """
        lost, back = set[Effect](), set[Effect]()
        seen = {old for model in known for old in (model, *model.sources)}
        plain = [model for model in seen if is_plain(model.write) or model.replaces]
        values = {e for model in known for e in model.added if e.is_set}
        for model in plain:
            for effect in values - model.live:
                if not is_plain(model.write):
                    # Its stamp may be a little ahead of its clock.
                    at_us = min(model.cluster_us, model.write.ts + CLOCK_SLACK_US)
                    if effect.origin.ts <= at_us + TIE_US:
                        lost.add(effect)
                elif effect.origin.ts <= model.write.ts:
                    lost.add(effect)
                elif effect in model.removed and any(
                    effect in other.live
                    and other.write is not effect.origin
                    and not after(model.write, other.write)
                    for other in known
                ):
                    back.add(effect)
        return lost, back

    def _too_late(
        self, known: Sequence[ModelVersion], heard: Sequence[ModelVersion]
    ) -> tuple[set[Effect], set[Effect]]:
        """
        Return the effects that a merge may ignore, and the effects whose removal it may
        ignore.  Both need a clock that was set back, and so gave a write a timestamp
        older than the CRDT's remaining history.

        :param heard: the versions in ``known``, and those in their pasts.
        """
        lost, back = set[Effect](), set[Effect]()
        for model in known:
            if self._may_be_ignored(model, heard):
                lost |= {e for e in model.added if e.origin is model.write}
                ttls = [ttl for ttl in model.field_ttls if ttl.origin is model.write]
                lost = lost.union(*[ttl.effects for ttl in ttls])
                missed = model.missed.intersection(known)
                back |= {e for o in missed for e in o.live & model.removed}
        return lost, back

    def _may_be_ignored(
        self, model: ModelVersion, heard: Sequence[ModelVersion]
    ) -> bool:
        """
        Return whether a merge may ignore a version as too old.

        That needs many writers, and a node whose clock was set back.
        """
        name = actor_name(model.write.actor)
        if not (model.is_behind and name in self._cluster.set_back):
            return False
        return self._has_many_writers(o.write for o in model.missed.intersection(heard))

    def on_time_step(self, changed: Iterable[Replica]) -> None:
        """Check the CRDTs of the replicas that have changed in this time step."""
        if not self._models:
            return
        for process in self._cluster.processes:
            stable = process.node.replica.editor.stable
            if stable != self._stable.get(process):
                self._stable[process] = stable
                self._record_stable(process, stable)
        with checking("merging"):
            for replica in changed:
                for key in KEYS:
                    self._check_key(replica, key)

    def _record_stable(self, process: Process, stable: VersionVector) -> None:
        """Record the versions that are stable at a node, and those that it lacks."""
        state = process.node.replica.applied
        for key in KEYS if stable else ():
            versions = self._known(key, stable)
            self._ever_stable.update(versions)
            for write in self._oracle.by_key.get(key, ()):
                if not covered(write, state.vv):
                    self._model_of(write).missed.update(versions)

    def _check_key(self, replica: Replica, key: str) -> None:
        disk = replica._reader
        assert isinstance(disk, SimulatedDisk)

        def read(name: str) -> Antichain:
            return disk.whole(replica.antichains.applied(name))

        siblings, known = read(key), self._known(key, replica.applied.vv)
        fingerprint = (*[v.dot for v in siblings], *known, *self._pages.dots(key, read))
        if not known or fingerprint in self._judged_states:
            return
        self._judged_states.add(fingerprint)
        shown, bounds = visible(siblings), self.bounds(known, siblings)
        lacked = self._in_missing_pages(known, siblings)
        bounds = Bounds(bounds.must - lacked, bounds.may | lacked)
        self._events["head without its pages"] += bool(lacked)
        # Count the case, but check it even if it is excused: the bounds hold also if
        # some effects are optional.
        self._verdicts.judges("merging", self._excuse_of(bounds))
        try:
            numbers = numbers_of(whole := self._pages.whole(shown, read))
            fields = self._fields(known, bounds)
            now_us = self._oracle.expired_us()
            fields.unexpired(now_us, numbers).demand(numbers)
            if shown and fields.everywhere and not lacked:
                self._check_expiries(shown, fields, _expiries(whole))
            if (paging := paging_of(shown)) and not lacked:
                assert numbers or paging.may_be_empty, "it exists without items"
                assert paging.is_rough or paging.count == len(numbers), (
                    f"its head counts {paging.count} of {numbers}"
                )
            self._check_ttl(siblings, known, fields.unexpired(now_us))
        except AssertionError as error:
            raise AssertionError(f"{key} at {replica.name}: {error}") from None
        self._events["joins judged"] += len(siblings) > 1

    def _check_expiries(
        self, shown: Version, fields: FieldExpiries, expiries: dict[str, float]
    ) -> None:
        """Check when each field expires, and that the version does not end earlier."""
        for item, expires in expiries.items():
            allowed = fields.allowed(item)
            assert expires in allowed, f"{item!r} expires at {expires}, not {allowed}"
            if any(ttl.item == item for ttl in fields.known):
                excuse = Event.PARTITION if len(allowed) > 1 else None
                self._verdicts.judges("merging: field TTLs", excuse)
            must_stay = any(effect.item == item for effect in fields.bounds.must)
            if must_stay and shown.expires != _key_expiry(shown):
                assert expires <= shown.expires, f"it expires before {item!r}"

    def hidden_by(self, seal: Version, live: list[Write], passed_us: int) -> list[Dot]:
        """Return the writes that must still show, and that a seal would hide."""
        if seal.key not in KEYS:
            return []
        known = self._known(seal.key, earlier_than(seal))
        bounds = self._unexpired(known, self.bounds(known, live))
        if has_expired(self._allowed_ttls(live, known, bounds), passed_us):
            return []
        return sorted(effect.origin.dot for effect in bounds.must)
