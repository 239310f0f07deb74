"""
What the steps of a node need because a cluster can have several primaries: the rule of
their keys (``core/keys/rules.py``), and the offsets that keep ids unique.

The module also records, for each list, which elements this node's clients have last
read, so that ``LTRIM`` can spare the elements that they have not seen.

Rules: R28, lost writes; R48, ordered keys and ids; R49, late elements;
R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.node_state.list_reads import ListReads, RequestReads
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import Dot, VersionVector, covers, leq
from twisted_kvs.core.keys.rules import LOCAL, KeyRule, KeyRules, strictest
from twisted_kvs.core.memory_limits import MemoryLimits
from twisted_kvs.core.messages.requests import StepKind
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.own_standing import OwnStanding


@define(eq=False, repr=False, slots=False)
class SiteRules:
    """The rules and offsets of one node's steps, and its record of reads of lists."""

    _rules: KeyRules
    _members: Members
    _replica: Replica
    _standing: OwnStanding
    _memory: MemoryLimits

    def __attrs_post_init__(self) -> None:
        self.list_reads = ListReads(self._members.me, self._memory)

    def of(self, plans: Sequence[StepPlan]) -> KeyRule:
        """Return the strictest rule of the keys that some steps name."""
        if len(plans) == 1:
            return self._of_one(plans[0])
        return strictest(map(self._of_one, plans)) if plans else self._rules.usual

    def _of_one(self, plan: StepPlan) -> KeyRule:
        rules, step = self._rules, plan.step
        if plan.keys and not plan.uses_others and len(step.commands) == 1:
            return rules.of_step(plan.keys)
        keys = plan.declared_keys()
        if not keys and rules.has_local_keys and plan.needs is not StepKind.READS:
            # Only the running script shows its keys.  The site's primary must order it
            # if they are local, and sends it back if they are not.
            return LOCAL
        rule = rules.of_step(keys)
        job = rules.recognize(keys, step.token and step.token.may_write)
        return rule if job is None else strictest([rule, job.rule])

    def id_offset(self) -> int | None:
        """
        Return the offset that keeps this node's ids apart from those of other nodes
        (``View.id_offset``); None if the node may lack its own earlier writes.
        """
        durable, members = self._replica.durable, self._members
        has_data = self._standing.serves or self._replica.membership.record.has_served
        if has_data and leq(durable.dropped, durable.vv):
            return members.view.id_offset(members.me)
        return None

    def entry_offset(self) -> int | None:
        """Return the offset for the ids of a stream; a lone node needs none."""
        view, me = self._members.view, self._members.me
        # Use an offset even if all other nodes were removed: they may still write on
        # the other side of a partition.
        return view.id_offset(me) if len(view.entries) > 1 else None

    def begin_reads(self, past: VersionVector) -> RequestReads | None:
        """
        Return a recorder for one request's reads of lists; None on a lone node.

        :param past: the vector of the request's causal payload.
        """
        if self._members.alone:
            return None
        return RequestReads(self.list_reads, partial(self._has_received, past))

    def _has_received(self, past: VersionVector, dots: list[Dot] | None) -> bool:
        vv, cuts = self._replica.applied.vv, self._replica.cuts
        if dots is None:
            return leq(past, vv)
        # Check the cuts, too: the version vector also covers writes that were given up
        # as lost.
        return all(covers(vv, dot) and not cuts.above(dot) for dot in dots)
