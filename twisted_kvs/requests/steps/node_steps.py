"""
Runs the commands that a node issues itself: to undo a pop, to serve blocked clients, to
renew a key, or to drop expired fields.

Rule: R45, eviction.
"""

from __future__ import annotations

from itertools import groupby
from typing import Any

from attrs import define
from msgspec.structs import replace

from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.command import Command, RedisCall
from twisted_kvs.commands.replies import Reply, SentBack, unpack_reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.commands.steps import plan as plan_step
from twisted_kvs.commands.table import DROP_EXPIRED, KEEP
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.runtime.environment import Runtime

from .sending import Routing
from .step_requests import StepRequests


@define(eq=False, repr=False, slots=False)
class NodeSteps:
    """Runs the ``NODE_COMMANDS`` at a primary."""

    _runtime: Runtime
    _sites: Sites
    _step_requests: StepRequests

    async def run(
        self,
        command: Command[Any, Any],
        calls: list[list[str]],
        *,
        recent: bool = False,
        site: str = WHOLE_CLUSTER,
        majority: bool = False,
    ) -> list[Reply]:
        """
        Run calls of one of the ``NODE_COMMANDS`` at the primary of the cluster or a
        site, each as a step; return the outcomes of those that have run.
        """
        plans = [plan_own(command, call, self._runtime.settings) for call in calls]
        routing = Routing(
            needs=plans[0].needs,
            ordered=True,
            recent=recent,
            site=site,
            majority=majority,
        )
        # Fields also expire in keys that only their owner may write.
        routing = replace(routing, is_owner=command is DROP_EXPIRED)
        result = await self._step_requests.request(plans, routing, EMPTY_PAYLOAD)
        if unpack_reply(result.replies[0]) == SentBack.MAJORITY:
            routing = replace(routing, site=WHOLE_CLUSTER, majority=True)
            result = await self._step_requests.request(plans, routing, EMPTY_PAYLOAD)
        return list(map(unpack_reply, result.replies))

    async def renew_keys(self, keys: list[str]) -> None:
        """Renew keys with their present TTLs, each at its primary."""
        rule_of = self._runtime.key_rules.of
        # Skip majority keys, which could delay the other keys until the partition ends.
        keys = [key for key in keys if not rule_of(key).needs_majority]
        for is_local, batch in groupby(keys, lambda key: rule_of(key).is_local):
            calls = [[key] for key in batch]
            site = self._sites.own if is_local else WHOLE_CLUSTER
            while calls:
                del calls[: len(await self.run(KEEP, calls, site=site))]


def plan_own(
    command: Command[Any, Any], call: list[str], settings: Settings
) -> StepPlan:
    """Return the step for one call of one of the ``NODE_COMMANDS``."""
    limit = settings.value_bytes_max
    words = [word.encode() for word in call]
    return plan_step([RedisCall(command, words, limit, 0)], {}, None)
