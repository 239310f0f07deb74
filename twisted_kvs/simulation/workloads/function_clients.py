"""
Redis clients that load, delete and call libraries of functions.

They check that ``FCALL`` runs the latest code of a library.  So a partition loses no
library, and revives none.

Each load has new code, whose function returns the number of that load.  The result of a
call must come from a load or delete that may have run.  No acknowledged change of the
library may lie between the end of that change and the call.

Rule: R61, functions.
"""

from __future__ import annotations

import math
from random import Random

from twisted_kvs.core.keys.rows import CATALOG
from twisted_kvs.simulation.checks.refusals import ErrorKind, Requires
from twisted_kvs.simulation.excuses.promises import CONVERGE_S, OLD_READS
from twisted_kvs.simulation.model.jobs import Act, QueueCall
from twisted_kvs.simulation.testbed import operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.lua import FUNCTION

from .queue_clients import Script, ScriptedClients, call_of

_LIBRARIES = "first", "second"
_MISSING = "ERR Function not found", "ERR Library not found"


class FunctionClients(ScriptedClients):
    """
    Clients of functions, and the check of their replies.

    In a recorded call, ``key`` names the library, and ``jobs`` has the number of a
    load.
    """

    @operation
    def use_functions(self, node: int, draw: int) -> None:
        """A client loads or deletes a library, and then calls all functions."""
        rng, number = Random(draw), next(self._jobs)
        name = rng.choice(_LIBRARIES)
        if rng.random() < 0.7:
            change = call_of(Act.PUSH, name, "FUNCTION LOAD REPLACE")
            code = f"#!lua name={name}\n{FUNCTION % (name, number)}"
            change.commands[0].append(code.encode())
            change.jobs = [number]
        else:
            change = call_of(Act.CLEAR, name, f"FUNCTION DELETE {name}")
        self.connect(node, self._ask(change))

    def _ask(self, *changes: QueueCall) -> Script:
        calls = [call_of(Act.READ, name, f"FCALL {name} 0") for name in _LIBRARIES]
        for call in *changes, *calls:
            reply = yield call
            assert call.node is not None
            if call.error not in _MISSING:
                self._testbed.monitor.refusals.check(
                    call.node, reply, sent=call.sent, needs=Requires.DECISION, what=call
                )
            if call.error in _MISSING or (call.answered and call.act is Act.READ):
                self._check(call, [reply] if isinstance(reply, int) else [])

    def _check(self, call: QueueCall, shown: list[int]) -> None:
        """
        Check that a call has missed no acknowledged load or delete.

        :param shown: the number of the load that the call has found, if any.
        """
        changes = [
            one for one in self.calls if one.key == call.key and one.act is not Act.READ
        ]
        # A change without a result never ends: it may still run.
        ends = [
            one.ended if one.answered else math.inf
            for one in changes
            if one.jobs == shown
            if not one.error or one.error.startswith(ErrorKind.UNKNOWN)
        ]
        if shown and not ends:
            raise Violation("functions", f"{call} shows {shown}, which was refused")
        ended = max(ends, default=-math.inf)
        missed = [
            one
            for one in changes
            if one.answered and ended < one.sent and one.ended < call.sent
        ]
        converged_at = math.nextafter(self._http.converged_at, math.inf)
        nodes = [one.node for one in (call, *changes) if one.node]
        excuse = self._testbed.timeline.find(
            OLD_READS, since=max(call.sent - CONVERGE_S, converged_at), clients=nodes
        ) or self._testbed.monitor.early_answers.loss(CATALOG, call.key)
        if self._testbed.verdicts.judges("functions", excuse) and missed:
            raise Violation("functions", f"{call} shows {shown} after {missed[-1]}")

    def conclude(self) -> None:
        """Call all functions at each node of the converged cluster."""
        for node in range(len(self._testbed.names)) if self.calls else ():
            self.connect(node, self._ask())
        self.finish()
