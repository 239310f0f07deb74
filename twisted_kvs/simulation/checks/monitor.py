"""
The monitor of a simulated cluster: it sees all nodes, and runs every checker on them.

A checker excuses only what ``excuses/events.py`` has recorded, and counts its cases
there.  Each has a name, which a violation carries:

* ``identity``: no two writes get one dot; pasts are closed; a timestamp is the wall
  clock of its node.
* ``invariants``: those of ``invariants.py``, after every step.
* ``stability``: what is stable at one node is before every write that it lacks; seals
  hide no value; a node that begins to serve has all that the serving replicas had.
* ``durability``: what is answered or shown is on a disk.  No acknowledged write is
  lost, unless every disk that had it is lost.
* ``sessions``: payloads grow; every answer without the stale mark shows what its client
  has written and read, or something later; a write comes after what its client knows.
* ``unseen``: what a write replaces; see ``unseen.py``.
* ``hidden``: restored siblings lose against their winner; see ``hidden_siblings.py``.
* ``repeats``: no node executes a request again that it knows was executed.
* ``conditions``: a condition held at the node of its write, and one primary decides.
* ``order``: Redis commands are linearizable; see ``workloads/redis_races.py``.
* ``renewals``: a new TTL takes effect and undoes nothing; see ``renewals.py``.
* ``eviction``: an eviction removes only its value; see ``evictions.py``.
* ``merging``: CRDTs show what their commands add up to; see ``crdts.py``.
* ``messages``: subscribers get each message once and in order; see
  ``workloads/pubsub.py``.
* ``feed``: a reader has what its node shows; see ``workloads/feed_readers.py``.
* ``answers``: every live node answers within a second.
* ``staleness``: no stale mark while nothing is cut and gossip had its time; always a
  stale mark at a node that has heard of no other node since its start; no answer is
  more stale than it says.
* ``queues``: every queue is within its limit.
* ``versions``: no member gets a message of a protocol version that its program refuses,
  unless it was put back to an older one.
* ``membership``: a node with seeds writes only after it has joined; no move or restart
  undoes a removal; load lets no node be believed dead.
* ``groups``: groups stay apart; see ``groups.py``.
* ``sites``: no Redis command waits for another site; see ``sites.py``.
* ``convergence``: ten seconds after the end of all faults all replicas know the same
  and show the right winner; nothing is left over.
* ``errors``: no node has logged a critical error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

import msgspec

from twisted_kvs.core.causality import (
    Actor,
    Dot,
    Name,
    actor_name,
    both_actors,
    leq,
    meet,
)
from twisted_kvs.core.gc.retired_actors import NOBODY, Retired, has_marker
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.payload import Payload, PayloadCodec, before
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.rows import is_internal
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Cause, Event, Timeline, Verdicts
from twisted_kvs.simulation.excuses.feed_resets import LostGraves
from twisted_kvs.simulation.excuses.late_writes import LateWrites
from twisted_kvs.simulation.excuses.promises import NO_COPY, SETTLED_S
from twisted_kvs.simulation.model.oracle import Oracle, Write, covered, joined
from twisted_kvs.simulation.violation import Violation, checking
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.network import Link
from twisted_kvs.web.api import Answer

from .conditional_writes import ConditionalWriteChecks, etags_of
from .crdts import CrdtChecks
from .executions import Executions
from .facts import Facts
from .groups import GroupChecks
from .hidden_siblings import check_hidden, is_hidden
from .idempotency import IdempotencyChecks
from .invariants import Invariants, minted
from .lost_writes import LostWriteChecks
from .queues import check_queues
from .refusals import RefusalChecks
from .renewals import RenewalChecks
from .seed_joins import SeedJoinChecks
from .sessions import Asking, ReadChecks
from .sites import SiteChecks
from .stability import StabilityChecks
from .unseen import UnseenChecks

CHECKERS = (
    "identity",
    "invariants",
    "stability",
    "durability",
    "sessions",
    "unseen",
    "hidden",
    "repeats",
    "conditions",
    "order",
    "renewals",
    "eviction",
    "merging",
    "messages",
    "feed",
    "answers",
    "staleness",
    "queues",
    "versions",
    "membership",
    "groups",
    "sites",
    "convergence",
    "errors",
)
ANSWER_S = 1.0
SLACK_S = 0.002
"""Tolerance in seconds for deadlines: simulated time moves in steps of a
millisecond."""
PUSHES = 100
"""The simulator checks that acknowledged writes are on two disks only if a node's
replication queue for a peer holds this many writes; a shorter one may overflow."""
QUEUES_EVERY = 16
"""The number of simulation steps between two checks of all queue limits."""


class Monitor:
    """Runs all checkers on every write, commit and answer of one simulated cluster."""

    def __init__(self, cluster: SimulatedCluster, events: Counter[str]) -> None:
        """
        Attach all checkers to a simulated cluster, before its nodes start.

        :param events: counts what has happened, for the statistics of the run.
        """
        self.cluster = cluster
        self.events = events
        self.timeline, self.verdicts = Timeline(cluster), Verdicts()
        self.oracle = Oracle()
        self.oracle.latest_us = lambda: max(cluster.latest_us.values(), default=0)
        self.invariants = Invariants(self.oracle)
        self.refusals = RefusalChecks(self.timeline, self.verdicts)
        self.late = LateWrites(cluster, self.oracle, self.timeline)
        facts = Facts(
            cluster=cluster,
            oracle=self.oracle,
            timeline=self.timeline,
            late=self.late,
            events=events,
            verdicts=self.verdicts,
        )
        self.lost_graves = LostGraves(self.oracle, cluster.settings.graves_min)
        self.given_up = LostWriteChecks(facts)
        self.merges = CrdtChecks(cluster, self.oracle, events, self.verdicts)
        self.stability = StabilityChecks(
            facts, self._exists, given_up=self.given_up, merges=self.merges
        )
        self.skewed: set[Name] = set()
        """The nodes whose wall clock the simulator has changed."""
        self.slowest_s = 0.0
        self._versions: dict[Dot, Version] = {}
        self._stamps: dict[Actor, int] = {}
        self._retired = NOBODY
        self._could_read: dict[Dot, Retired] = {}
        """For each write, the retired actors (ended writers) that its node knew before
        it.  Causal payloads abbreviate these, so this tells whether the node could
        decode the client's payload (R20)."""
        self._known_retired: dict[int, Retired] = {}
        """For each process, by boot id, the retired actors (ended writers) that it knew
        after the last simulation step; it can decode only payloads that abbreviate
        these."""
        self.renewals = RenewalChecks(self.oracle, events, self.verdicts)
        self.repeats = IdempotencyChecks(facts)
        self.unseen = UnseenChecks(self.oracle, events)
        self.reads = ReadChecks(facts, on_disk=self.on_disk, given_up=self.given_up)
        self.conditional_writes = ConditionalWriteChecks(facts, self._exists)
        self.conditions: dict[bytes, tuple[str, ...]] = {}
        """For each simulated conditional write, identified by its unique value, the
        ETags that its condition expects; used to check that the condition held."""
        self.beyond_return: set[Dot] = set()
        """Writes that no simulated disk has any more, though one has a later write that
        overwrote them.  The durability check accepts that nodes declare them lost."""
        self.seed_joins = SeedJoinChecks(cluster)
        self.separation, self.sites = GroupChecks(), SiteChecks(facts, self.given_up)
        self._looked_at = 0.0
        self._steps = 0
        cluster.committing, cluster.started = self._committing, self._started
        cluster.ends = self.timeline.ends
        cluster.minted = Executions(
            cluster, self._mint, merges=self.merges, renewals=self.renewals
        ).minted
        cluster.network.reaches_older = self._reaches_older

    def _started(self, process: Process) -> None:
        self.timeline.started(process)
        self.merges.outdated.started(process)
        # The 30 s of a removal on an old disk begin now, not at the next step (R12).
        self.timeline.look()
        self.late.look()

    @property
    def lost(self) -> set[Dot]:
        """The writes that no simulated disk has any more; their loss is excused."""
        return self.reads.lost

    def _committing(self, name: Name, commit: Commit) -> None:
        try:
            for version in commit.minted:
                self._mint(version)
                # Rows and receipts are removed by seals without a tombstone (R42).
                if version.is_seal and not is_internal(version.key):
                    self.verdicts.judges("stability: seals")
                    with checking("stability"):
                        self.stability.sealed(name, version)
        except Violation as violation:
            # Not raised here: the node would take it for a failed commit.
            self.cluster.deaths.append(violation)
        self.lost_graves.committing(name, commit, seals=self.events["sealed"])
        self.events["delta in parts"] += commit.validate is not None
        fenced = commit.validate is not None and commit.validate.fence is not None
        self.events["full join"] += fenced
        self.events["past forgotten"] += len(commit.forget_pasts)
        self.events["past forgotten"] += sum(p.count for p in commit.forget_ranges)
        self.events["dropped all data"] += commit.forget_all

    def _mint(self, version: Version) -> None:
        known = self._versions.get(version.dot)
        if known is version:
            return
        for process in self.cluster.processes:
            if _writes_as(process.node, version.actor):
                retired = self._known_retired.get(process.boot_id, NOBODY)
                self._could_read[version.dot] = retired
                if process.name in self.cluster.seeds:
                    self.verdicts.judges("membership")
                self.seed_joins.minted(process.name)
                self.unseen.minted(process.node, version)
                self.repeats.minted(process, version)
                self.given_up.minted(process.node, version)
                if not self.given_up.is_copy(version):
                    vv = process.node.replica.applied.vv
                    cuts = self.given_up.cuts_at(process)
                    now_us = self.cluster.wall_us(process.name)
                    with checking("renewals"):
                        self.renewals.minted(minted(version), vv, cuts, now_us)
        with checking("identity"):
            assert known is None, f"{version.dot} was minted twice"
            self._versions[version.dot] = version
            groups = self.cluster.groups.get(version.origin, 1)
            self.oracle.mint(minted(version), self.cluster.placement.foreign(groups))
            self.verdicts.judges("identity")
            is_copy = self.given_up.is_copy(version)
            self.late.minted(self.oracle.writes[version.dot], is_copy=is_copy)
            if version.value is not None:
                self.reads.values.setdefault(version.value, []).append(version.dot)
            self.events["sealed"] += version.is_seal
            again = is_copy or version.dot in self.oracle.renewals
            # Only the commands tell whether a CRDT got a new TTL: see ``crdts``.
            old = version.is_seal or again or version.key in self.oracle.merging
            old = old or version.dot in self.renewals.raised | self.oracle.evictions
            old = old or version.dot in self.renewals.unchanged
            if not (old or is_hidden(self.oracle, version)):
                self._check_stamp(version)
        if version.value in self.conditions and not again:
            with checking("conditions"):
                self._check_condition(version)

    def _check_condition(self, version: Version) -> None:
        """Check that the condition of a write held at the node that made it (R23)."""
        assert version.value is not None
        expects = self.conditions[version.value]
        for process in self.cluster.processes:
            if not _writes_as(process.node, version.actor):
                continue
            self.conditional_writes.minted(process.node, version)
            before = self.repeats.known(process)
            now, key = process.node.replica.applied.vv, version.key
            news = [
                write
                for write in self.oracle.by_key[key]
                if covered(write, now) and not covered(write, before)
            ]
            states = [before]
            if len(news) > 1:
                # The write replaces those new versions that had arrived before it.
                own = {version.actor: version.counter - 1}
                states.append(meet(now, {**version.past, **own}))
            cuts = self.given_up.cuts_at(process)
            found = [
                etags_of(live, version.ts)
                for state in states
                for live in self.oracle.live_under(key, state, cuts)
            ]
            self.verdicts.judges("conditions")
            assert expects in found, f"{version.dot} expected {expects}, not {found}"
            self.events["condition held"] += 1

    def _exists(self, dot: Dot) -> bool:
        """Return whether a write survives on any simulated disk or running process."""
        running = (p.node.replica.applied.vv for p in self.cluster.processes)
        return self.on_disk(dot) or any(vv.get(dot[0], 0) >= dot[1] for vv in running)

    def _check_stamp(self, version: Version) -> None:
        now = self.cluster.wall_us(version.origin)
        passed = (self.cluster.clock.seconds() - self._looked_at) * 1_000_000
        assert now - passed - 2 <= version.ts <= now, (
            f"{version.dot} has timestamp {version.ts}, its node's wall clock is {now}"
        )
        self.events["written with a wrong clock"] += version.origin in self.skewed
        writer = min(both_actors(version.actor))
        last = self._stamps.get(writer, 0)
        self.events["written before the last write"] += version.ts < last
        self._stamps[writer] = version.ts

    def note(self) -> None:
        """
        Record the writes that nodes have made since the last call, committed or not.
        """
        for process in self.cluster.processes:
            replica = process.node.replica
            for version in replica.uncommitted():
                self._mint(version)
            with checking("repeats"):
                self.repeats.look(process)
            self._known_retired[process.boot_id] = replica.durable.retired
        self.late.look()
        self.given_up.look()
        self._looked_at = self.cluster.clock.seconds()

    def look(self) -> None:
        """Run the checks that must hold after every simulation step."""
        self.timeline.stepped()
        self.note()
        self.seed_joins.look()
        check, processes = self.invariants.check, self.cluster.processes
        with checking("invariants"):
            changed = [one for one in processes if check(one.node.replica, one.foreign)]
        for process in changed:
            self.verdicts.judges("invariants")
            self.separation.check(process)
            if self.cluster.groups:
                self.verdicts.judges("groups")
        self.merges.look([process.node.replica for process in changed])
        with checking("stability"):
            self.stability.look()
            self.stability.look_who_serves()
        self._steps += 1
        if self._steps % QUEUES_EVERY == 0:
            for process in self.cluster.processes:
                self.verdicts.judges("queues")
                check_queues(process.node, self.cluster.settings)

    def _reaches_older(self, link: Link, is_refused: bool) -> None:
        """
        Check that a node of the last release can read the gossip sent to it (R29).
        """
        sender, receiver = link
        has_happened = self.timeline.has_happened
        # The others may have agreed on the new version before, or without this node.
        causes = Cause.ROLLBACK, Cause.TWIN, Cause.REMOVED
        excuse = next((c for c in causes if has_happened(c, receiver)), None)
        if excuse is None and has_happened(Cause.RAN_ALONE, sender):
            excuse = Cause.RAN_ALONE
        if self.verdicts.judges("versions", excuse) and is_refused:
            what = f"{receiver} speaks an older protocol version than {sender} uses"
            self.cluster.deaths.append(Violation("versions", what))

    def check_waiting(self, asking: Asking) -> None:
        """
        Check that a live node has not left a request unanswered for over a second.
        """
        waited = self.cluster.clock.seconds() - asking.since
        if waited > ANSWER_S + SLACK_S:
            raise Violation(
                "answers", f"no answer from {asking.node.me} in {waited:.3f} s"
            )

    # Disks.

    def on_disk(self, dot: Dot) -> bool:
        """Return whether any simulated disk has a write, or one that overwrote it."""
        return any(self.given_up.has(disk, dot) for disk in self._disks())

    def _disks(self) -> list[SimulatedDisk]:
        twins = [twin.disk for twin in self.cluster.twins.values()]
        return [*self.cluster.disks.values(), *twins]

    def disk_lost(self) -> None:
        """
        After the simulator has destroyed a disk, record which writes are now lost.
        """
        # A node that is just dropping its data finishes that, so its disk is no copy.
        dropping = [
            process.disk
            for process in self.cluster.processes
            if not leq(process.node.replica.durable.vv, process.node.replica.applied.vv)
        ]
        disks = [disk for disk in self._disks() if disk not in dropping]
        for dot in self.oracle.writes.keys() - self.lost:
            if not any(self.given_up.has(disk, dot) for disk in disks):
                self.lost.add(dot)
            elif not any(self.given_up.has(disk, dot, itself=True) for disk in disks):
                self.beyond_return.add(dot)
        self.given_up.lost(self.lost)
        self.late.lost(self.lost)
        for dot in self.reads.acknowledged:
            own = self.cluster.disks.get(actor_name(dot[0]))
            if own is None or not self.given_up.has(own, dot):
                self.reads.forgotten.add(dot)

    # Clients.

    def answered(self, asking: Asking, answer: Answer) -> None:
        """
        Check the answer to an HTTP request, and update the client's session with it.

        :raises Violation: if the answer breaks a promise to this client.
        """
        session, headers = asking.session, dict(answer.headers)
        stale = "KVS-Stale" in headers
        payload = self._payload(asking.node.payloads, headers["KVS-Causal-Payload"])
        fields = msgspec.json.decode(answer.body)
        dots = [headers["KVS-Dot"]] if "KVS-Dot" in headers else []
        dots += [write["dot"] for write in fields.get("writes", ()) if "dot" in write]
        wrote = bool(dots)
        kind = "write" if wrote else "read"
        self.events["deleted"] += wrote and asking.operation is Operation.DELETE
        self.events[f"{kind} {'stale' if stale else 'fresh'}"] += 1
        waited = self.cluster.clock.seconds() - asking.since
        self.slowest_s = max(self.slowest_s, waited)
        if self.verdicts.judges("staleness: mark", asking.may_be_stale) and stale:
            raise Violation(
                "staleness",
                f"{asking.node.me} flagged an answer while nothing is wrong",
            )
        if not stale:
            self._check_sure(asking.node)
        with checking("sessions"):
            assert before(asking.given, payload), "a payload must grow"
            assert leq(session.knows, payload.vector), "a payload lacks known writes"
        with checking("invariants"):
            self.invariants.demand_closed(payload.vector, asking.process.foreign)
        session.payload, session.token = payload, headers["KVS-Causal-Payload"]
        session.groups = asking.process.slot_range.groups
        if wrote:
            self._wrote(asking, dots, headers, payload)
        elif answer.status == 412:
            self.events["condition failed"] += 1
        elif asking.operation is Operation.BATCH:
            self.events["batch without a write"] += 1
        else:
            if asking.operation is Operation.DELETE and not stale:
                with checking("repeats"):
                    self.repeats.check_nothing_deleted(asking.options.id)
            session.etags[asking.key] = headers.get("ETag", "").strip('"')
            self.reads.check(asking, answer, stale=stale)
        check_queues(asking.node, self.cluster.settings)

    def _payload(self, payloads: PayloadCodec, token: str) -> Payload:
        """
        Decode a client's causal payload into a full version vector.  Its abbreviations
        for retired actors (ended writers) are resolved with what any simulated node
        knows, since the node that has forwarded the answer may not know them all.
        """
        payload = payloads.decode(token)
        if not has_marker(payload.vector):
            return payload
        for process in self.cluster.processes:
            self._retired = self._retired.join(process.node.replica.applied.retired)
        return Payload(self._retired.unpack(payload.vector), payload.lamport)

    def _check_sure(self, node: Node) -> None:
        """
        Check that a node marks its answers as stale until it has heard of another node.
        """
        process, members = self.cluster.process(node), node.members
        if (
            process is None
            or members.alone
            or process.boot_id in self.cluster.network.heard
        ):
            return
        raise Violation(
            "staleness", f"{node.me} has heard of no other node and flags no answer"
        )

    def _check_copies(self, asking: Asking, dot: Dot) -> None:
        """
        Check that, without faults, an acknowledged write is on two disks, or its node
        has waited the full time for the second copy (R3).
        """
        members, settings = asking.node.members, self.cluster.settings
        others = self.sites.near(actor_name(dot[0]), members.replicas())
        waited = self.cluster.clock.seconds() - asking.since
        may_drop = settings.push_queue_versions_max < PUSHES
        if not others or may_drop or settings.write_copies == 1:
            return
        excuse = self.timeline.find(NO_COPY, since=asking.sent - SETTLED_S)
        if not self.verdicts.judges("durability: second copy", excuse):
            return
        copies = sum(self.given_up.has(disk, dot) for disk in self._disks())
        with checking("durability"):
            assert copies > 1 or waited >= settings.push_ack_s, (
                f"{dot} was acknowledged but is on one disk only"
            )

    def _is_unread(self, asking: Asking, write: Write) -> bool:
        """
        Return whether the node that made a write could not decode the client's causal
        payload, which abbreviates ended writers that the node did not know yet (R20).
        """
        given = asking.node.payloads.decode(asking.token).vector
        if self._versions[write.dot].origin != asking.node.me:
            # The node that forwards a request abbreviates its payload, too.
            retired = asking.node.replica.durable.retired
            given = retired.pack(given, retired.head)
        return has_marker(self._could_read[write.dot].unpack(given))

    def _wrote(
        self,
        asking: Asking,
        named: Sequence[str],
        headers: Mapping[str, str],
        payload: Payload,
    ) -> None:
        self.note()
        parts = [name.rpartition(":") for name in named]
        dots = [(Actor(actor), int(counter)) for actor, _, counter in parts]
        dot = dots[-1]
        with checking("hidden"):
            hidden = check_hidden(self.oracle, asking, dots)
        if hidden:
            self.verdicts.judges("hidden")
        with checking("durability"):
            for one in (*dots, *hidden):
                self.verdicts.judges(
                    "durability", Event.LOST_WRITE if one in self.lost else None
                )
                assert self.on_disk(one) or one in self.lost, (
                    f"{one} was acknowledged but is on no disk"
                )
        with checking("invariants"):
            for one in dots:
                assert leq(dict([dot]), self.oracle.upto([one])), (
                    f"{one} and {dot} are of one batch, and can be seen apart (R21)"
                )
        with checking("sessions"):
            if "KVS-Repeated" in headers:
                self.events["write repeated"] += 1
                self.repeats.not_executed_again(asking.process, asking.options.id)
                assert leq(self.oracle.upto([dot]), payload.vector), (
                    "the payload of a repeated write must cover it"
                )
            else:
                stale = "KVS-Stale" in headers
                self._check_write(asking, [dot, *hidden], payload, stale=stale)
        if "KVS-Repeated" not in headers:
            self.verdicts.judges("unseen")
            with checking("unseen"):
                self.unseen.check(asking, dots)
            self._check_copies(asking, dot)
        session = asking.session
        session.knows = joined(session.knows, payload.vector)
        now = self.cluster.clock.seconds()
        self.reads.acknowledged.update(dict.fromkeys(dots, now))

    def _check_write(
        self, asking: Asking, dots: Sequence[Dot], payload: Payload, *, stale: bool
    ) -> None:
        """
        Check that the causal payload in the answer to a newly executed write covers
        exactly that write and its causal past, or also a payload that was undecodable.

        :param dots: the write's id, then those of siblings restored with it.
        """
        dot = dots[0]
        write = self.oracle.writes[dot]
        wanted = own = self.oracle.upto(dots)
        if not leq(asking.given.vector, write.past):
            # A write cannot come after a payload that its node cannot expand.  The
            # answer is flagged, and only this client is given its payload back (R20).
            assert stale and self._is_unread(asking, write), (
                "a write must come after what its client has read"
            )
            self.events["written with an unread payload"] += 1
            wanted = joined(own, asking.given.vector)
        assert payload.vector == wanted, "a write's payload must be its past and dot"
        # The payload of a load covers more than any one of its keys does.
        self.reads.tokens[dot] = Payload(self.oracle.upto([dot]), payload.lamport)


def _writes_as(node: Node, actor: Actor) -> bool:
    """Return whether ``actor`` is a writer identity of a node's current process."""
    return actor in both_actors(node.replica.actor)
