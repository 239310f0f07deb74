"""
Applies the operator's key patterns, which say how Redis commands run in a cluster with
several primaries.

* The commands of ordered keys (``KVS_ORDERED_KEYS``) go to the cluster's primary
  instead of the site's primary.
* Those of majority keys (``KVS_MAJORITY_KEYS``) also need the votes of a majority.
* The counters in ``KVS_ID_KEYS`` generate ids that are unique across nodes.

The module also records, for each list, which elements this node's clients have last
read, so that ``LTRIM`` can spare the elements that they have not seen.

Rules: R28, lost writes; R48, ordered keys and ids; R49, late elements;
R53, majority keys.
"""

from __future__ import annotations

from functools import partial

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.commands.node_state.list_reads import ListReads, RequestReads
from twisted_kvs.commands.patterns.key_patterns import KeyPatterns, compiled
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import Dot, VersionVector, covers, leq
from twisted_kvs.core.messages.options import WHOLE_CLUSTER, RequestOptions
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import Settings
from twisted_kvs.replication.own_standing import OwnStanding


@define(eq=False, repr=False, slots=False)
class SiteRules:
    """The key patterns of one node, and its record of clients' reads of lists."""

    _settings: Settings
    _members: Members
    _replica: Replica
    _standing: OwnStanding

    def __attrs_post_init__(self) -> None:
        settings = self._settings
        self.id_keys = compiled(settings.id_keys)
        self.list_reads = ListReads(self._members.me)
        self._configured_keys = compiled(settings.ordered_keys)
        has_site = self._members.sites.own or self._members.sites.is_solitary
        self.majority_keys = compiled(settings.majority_keys)
        site_ordered = settings.ordered_keys if has_site else ()
        self.ordered_keys = compiled(site_ordered + settings.majority_keys)
        """The keys whose commands go to the cluster's primary, majority keys
        included."""

    def is_ordered(self, plan: StepPlan) -> bool:
        """Return whether a step names a key that must go to the cluster's primary."""
        return _names_any(plan, self.ordered_keys)

    def needs_majority(self, plan: StepPlan) -> bool:
        """Return whether a step names a majority key."""
        return _names_any(plan, self.majority_keys)

    def forbidden_keys(self, options: RequestOptions) -> KeyPatterns | None:
        """
        Return the patterns of the majority keys if a request's steps must not use them,
        because no majority will confirm the request; else None.
        """
        return (
            self.majority_keys
            if options.steps and not options.placement.majority
            else None
        )

    def cluster_keys(self, options: RequestOptions) -> KeyPatterns | None:
        """
        Return the keys that a site's primary must pass on to the cluster's primary.
        """
        is_for_site = options.placement.site != WHOLE_CLUSTER
        return self._configured_keys if is_for_site and options.steps else None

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


def _names_any(plan: StepPlan, keys: KeyPatterns | None) -> bool:
    return keys is not None and any(map(keys.__contains__, plan.declared_keys()))
