"""
The scenario of a script that computes for seconds while its key is deleted (R52).

Rule: R52, long steps.
"""

from __future__ import annotations

from twisted_kvs.simulation.model.linearizability import LIFE_S, LUA
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.redis_races import RedisRaces
from twisted_kvs.simulation.world.redis_client import encode_command

from .ttl_renewal import FORGOTTEN_S


class LongStepScenarios:
    """A long step meets writes that do not wait for its locks."""

    def __init__(self, testbed: Testbed, clients: Clients, races: RedisRaces) -> None:
        self._testbed, self._clients, self._races = testbed, clients, races

    @operation
    def delete_during_long_step(self, node: int, key: int) -> None:
        """
        A transaction changes a value's TTL, and then computes.  Meanwhile an HTTP
        client deletes the value, and compaction has time to forget that.
        """
        testbed, clients, name = self._testbed, self._clients, self._clients.key(key)
        clients.finish()
        self._races.ask(node, "SET key value", key)
        process = testbed.main(testbed.at(node))
        if process is None or process.paused_at is not None:
            return
        clients.serial += 1
        renewal = "EXPIRE", name, str(clients.serial * LIFE_S)
        testbed.monitor.renewals.sent(renewal)
        script = "EVAL", LUA["slow"], "0", str(FORGOTTEN_S)
        commands = ("MULTI",), renewal, script, ("EXEC",)
        line = self._races.line(process)
        line.write(b"".join([encode_command(*words) for words in commands]))
        testbed.cluster.advance(0.5)
        clients.delete(0, node + 1, key)
        testbed.cluster.advance(FORGOTTEN_S + 1)
        line.hang_up()
