"""
Tells the CRDT and TTL checkers which commands made a version, which the version itself
does not record.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from twisted_kvs.commands.replies import unpack_reply
from twisted_kvs.commands.table import DROP_EXPIRED
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.rows import is_clear, is_internal
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import Version
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.simulation.model.collection_replies import FLUSHED, READS
from twisted_kvs.simulation.model.linearizability import Words
from twisted_kvs.simulation.model.oracle import Oracle
from twisted_kvs.simulation.violation import Violation, checking
from twisted_kvs.simulation.world.cluster import SimulatedCluster

from .applied_batch import AppliedBatch
from .clears import ClearChecks, is_flush
from .crdts import HASH, KEYS, RACED_KEYS, SET, ZSET, CrdtChecks
from .renewals import RenewalChecks


@define(eq=False, repr=False, slots=False)
class Executions:
    """Passes each batch of writes, with its commands, to the CRDT and TTL checkers."""

    _cluster: SimulatedCluster
    _record_version: Callable[[Version], None]
    """Records a new version in the oracle."""
    _is_strict: Callable[[], bool]
    _oracle: Oracle
    _clears: ClearChecks
    _crdts: CrdtChecks
    _renewals: RenewalChecks

    def on_batch(self, applied: AppliedBatch) -> None:
        process = applied.process
        written = [
            (key, done)
            for done in applied.batch.accepted
            for key in applied.keys_of(done)
            if done.request.options.steps or key in KEYS or key in RACED_KEYS
            if is_clear(key) or not is_internal(key)
        ]
        # Ignore a killed process: its timers still fire, but it sends nothing.
        if not written or self._cluster.process(process.node) is None:
            return
        try:
            for version in process.node.replica.uncommitted():
                self._record_version(version)
            for key, accepted in written if self._is_strict() else ():
                if not is_clear(key):
                    self._check(applied, key, accepted)
            flushed = [one for one in written if is_clear(one[0])]
            for key, accepted in flushed if self._is_strict() else ():
                self._clears.on_flush(applied, key, accepted)
        except Violation as violation:
            # Raise it later, or the node would send it to its client.
            self._cluster.errors.append(violation)

    def _check(self, applied: AppliedBatch, key: str, accepted: Accepted) -> None:
        before, siblings = applied.before[key], applied.siblings_after(key)
        with_replies, by_redis = commands_of(accepted, key), bool(accepted.replies)
        commands = [words for words, _ in with_replies if words[0] not in READS]
        new = {v.dot for v in siblings} - {v.dot for v in before}
        [write] = [
            self._oracle.writes[dot] for dot in new - self._oracle.flushes.keys()
        ]
        # A second try leaves later plain values, and then shows only beside them.
        is_second = accepted.request.options.attempt.repeat is not None
        others = [one for one in siblings if one.dot != write.dot]
        if is_second and any(v.ts > write.ts and not merges(v.value) for v in others):
            siblings = tuple([one for one in siblings if one.dot == write.dot])
        with checking("renewals"):
            self._renewals.executed(write, commands, siblings, wall_us=applied.wall_us)
        if key in KEYS or key in RACED_KEYS:
            with checking("merging"):
                if key == HASH:
                    writes = [one for one in with_replies if one[0][0] not in READS]
                    commands = self._crdts.simplified(applied, writes)
                self._crdts.on_version(applied, write, commands, by_redis=by_redis)
                self._crdts.on_request(accepted.request.options.id, write)
        if key in {HASH, SET, ZSET} and by_redis:
            with checking("merging"):
                self._crdts.check_replies(applied, key, with_replies)


def commands_of(accepted: Accepted, key: str) -> list[tuple[Words, object]]:
    """
    Return the commands of a request that name a key and ran without an error, with
    their replies.  An HTTP write counts as SET or DEL, and a flush as DEL.
    """
    request = accepted.request
    if not request.options.steps:
        value = next(write.value for write in request.writes if write.key == key)
        commands = ("SET", key, value.strip(b'"').decode()) if value else ("DEL", key)
        return [(commands, None)]
    outcomes = map(unpack_reply, accepted.replies)
    return [
        (("DEL", key), FLUSHED)
        if is_flush(name)
        else ((name.decode().upper(), *[w.decode("latin-1") for w in words]), reply)
        for step, outcome in zip(request.options.steps, outcomes, strict=False)
        if isinstance(outcome, list)
        for (name, words, *_), reply in zip(step.commands, outcome, strict=False)
        if (is_flush(name) or key.encode() in words) and not isinstance(reply, KVSError)
        # Skip the primary's cleanup of expired fields: clients see no change.
        if name.decode().lower() != DROP_EXPIRED.name
    ]
