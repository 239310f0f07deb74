"""Creates the parts through which reads and writes use this node's store."""

from __future__ import annotations

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.lua.process import LuaProcess
from twisted_kvs.metrics import Parts
from twisted_kvs.replication.wiring import ReplicationParts
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.early_answers.at_primary import EarlyAnswers
from twisted_kvs.requests.early_answers.shortcuts import EarlyShortcuts
from twisted_kvs.requests.early_answers.unsettled import UnsettledWrites
from twisted_kvs.requests.execution.long_steps import LongStep, LongSteps
from twisted_kvs.requests.execution.slow_scripts import SlowScripts
from twisted_kvs.requests.execution.state_readers import node_parts
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.site_rules import SiteRules
from twisted_kvs.requests.store_reads.counts import StoredCounts
from twisted_kvs.requests.store_reads.queries import LocalQueries

from .routing import RoutingParts


class LocalParts(Parts):
    """``Door``, and the parts that run commands on the store."""

    def __init__(
        self,
        cluster: ClusterParts,
        replication: ReplicationParts,
        routing: RoutingParts,
        *,
        lua: LuaProcess,
    ) -> None:
        runtime, members = cluster.runtime, cluster.members
        replica, committer = cluster.replica, cluster.committer
        counts = StoredCounts(replica, committer, cluster.storage, runtime.wall_us)
        self.catch_up_check = CatchUpCheck(runtime, replication.standing)
        self.site_rules = SiteRules(
            runtime.key_rules,
            members,
            replica,
            replication.standing,
            runtime.settings.memory,
        )
        self.early_answers = EarlyAnswers(
            runtime,
            members,
            replication.replica_set,
            replica,
            committer,
            replication.primary_order,
            replication.pushes,
            routing.staleness_bound,
        )
        self.unsettled = UnsettledWrites(runtime)
        self.early_shortcuts = EarlyShortcuts(
            runtime, replica, self.early_answers, self.unsettled
        )
        self.slow_scripts = SlowScripts(runtime)
        all_running: list[LongStep] = []
        self.long_steps = LongSteps(
            runtime,
            replica,
            writes=True,
            lua=lua,
            catch_up_check=self.catch_up_check,
            in_flight=routing.in_flight,
            may_block=routing.keepalive.may_block,
            all_running=all_running,
        )
        self.door = door = Door(
            runtime,
            members,
            replication.speculative,
            replica,
            committer,
            replication.standing,
            replication.primary_order,
            routing.in_flight,
            self.early_shortcuts,
            cluster.listeners,
        )
        self.parts = node_parts(
            runtime,
            replica,
            lua=lua,
            stored_counts=counts.at,
            site_rules=self.site_rules,
            may_use=door.may_use,
            has_shortcuts=door.has_shortcuts,
        )
        self.queries = LocalQueries(
            runtime,
            members,
            replication.replica_set,
            replica,
            committer,
            counts,
            self.parts,
            routing.keepalive.may_block,
            self.site_rules,
            long_steps=LongSteps(
                runtime,
                replica,
                writes=False,
                lua=lua,
                catch_up_check=self.catch_up_check,
                in_flight=routing.in_flight,
                may_block=routing.keepalive.may_block,
                all_running=all_running,
            ),
            slow_scripts=self.slow_scripts,
        )
