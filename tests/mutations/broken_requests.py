"""Ways to break the rules of requests over HTTP, and their routing."""

from __future__ import annotations

from .mutation import History, Mutation

MUTATIONS = (
    Mutation(
        "R13",
        "a forwarded write does not replace what the forwarder has",
        "upto={} if is_covered else self._second_tries.replaced(request),",
        "upto={} if is_covered else {},",
        History(
            "lose percent=100; put node=n1; advance milliseconds=10; end_noise; "
            "full node=n1 full=True; put client=1 node=n1; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R14",
        "a read does not wait for the writes that its payload names",
        "await self._causal_fetch.for_read(key, payload.vector, request.deadline)",
        "assert payload",
        "tests.slow.replication.test_cluster.CausalityTests."
        "test_a_read_fetches_what_its_payload_names",
    ),
    Mutation(
        "R22",
        "a repeated request is executed again",
        "find_execution(executed, request_id) if request_id else None",
        "executed.find('')",
        History(
            "get client=1 node=n0; advance milliseconds=50; "
            "put client=1 node=n0; advance milliseconds=200; repeat node=n0; "
            "advance milliseconds=200"
        ),
    ),
    Mutation(
        "R22",
        "deltas do not name the requests that made their writes",
        "executed.between(base, frontier.vv)",
        "executed.between({}, {})",
        History(
            "get client=1 node=n0; advance milliseconds=50; "
            "partition members=n0; put client=1 node=n0; "
            "advance milliseconds=5000; heal; advance milliseconds=2500; "
            "repeat node=n1; advance milliseconds=200"
        ),
    ),
    Mutation(
        "R22",
        "a second try has the time of its execution",
        "editor.dated(dating.ts), min(dating.ts, ts)",
        "editor.dated(dating.ts), ts",
        History(
            "advance milliseconds=12000; replace_first_try node=n0 key=0 draw=0", k=3
        ),
    ),
    Mutation(
        "R22",
        "a second try is dated by the forwarder's clock alone",
        "min(behind, default=own_us)",
        "own_us",
        History(
            "skew node=n3 seconds=3600; advance milliseconds=12000; "
            "replace_first_try node=n0 key=0 draw=0",
            k=3,
        ),
    ),
    Mutation(
        "R23",
        "a condition is checked without asking the members",
        "self._finished_writes.check_asked(request)",
        "pass",
        "tests.slow.protocol.test_finished_writes.FinishedPutTests."
        "test_a_condition_sees_it_after_a_lost_push",
    ),
    Mutation(
        "R24",
        "a key counts if any of its siblings has a value",
        "winner = visible(siblings, wall_us=max(passed, default=0), load=load)",
        "winner = next((v for v in siblings if not v.is_over(0)), None)",
        History(
            "put node=n0; advance milliseconds=200; partition members=n0; "
            "put node=n0; advance milliseconds=700; delete client=1 node=n1; "
            "advance milliseconds=700; heal; advance milliseconds=2500"
        ),
    ),
    Mutation(
        "R24",
        "the payload of a page leaves out deleted keys",
        "            examined.append(siblings)\n",
        "            examined.append(siblings if visible(siblings) else ())\n",
        History(
            "batch node=n0; advance milliseconds=200; delete node=n0; "
            "advance milliseconds=50; list client=1 node=n0; advance milliseconds=200"
        ),
    ),
    Mutation(
        "R24",
        "a page shows what is not on disk",
        "from_memory(pending[at])",
        "self.applied(pending[at])",
        History(
            "slow node=n0 delay_ms=900; put node=n0; list client=1 node=n0; "
            "advance milliseconds=700"
        ),
    ),
    Mutation(
        "R25",
        "the VV of a peer counts before this node covers it",
        "in self._ahead if leq(peer_vv, own_vv)]:",
        "in self._ahead]:",
        History(
            "cut one=n0 other=n1 both=True; put node=n0; "
            "advance milliseconds=1100; full node=n1 full=True; heal; "
            "advance milliseconds=2500; "
            "get_with_max_staleness client=2 node=n1 key=1; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R25",
        "what a peer had counts from when this node covers it",
        "return self.of(peer).acknowledged.until(self._replica.durable.vv)",
        "from twisted_kvs.runtime.environment import NEVER\n"
        "        known = self.of(peer).acknowledged.until(self._replica.durable.vv)\n"
        "        return NEVER if known == NEVER else self._runtime.moment()",
        History(
            "slow node=n1 delay_ms=900; put node=n0; advance milliseconds=700; "
            "forget client=2; get_with_max_staleness client=2 node=n1 key=1; "
            "put node=n0; advance milliseconds=700; forget client=2; "
            "get_with_max_staleness client=2 node=n1 key=1; put node=n0; "
            "advance milliseconds=700; forget client=2; "
            "get_with_max_staleness client=2 node=n1 key=1; put node=n0; "
            "advance milliseconds=700; forget client=2; "
            "get_with_max_staleness client=2 node=n1 key=1; put node=n0; "
            "advance milliseconds=700; forget client=2; "
            "get_with_max_staleness client=2 node=n1 key=1"
        ),
    ),
    Mutation(
        "R25",
        "the wall clock does not show that a virtual machine was paused",
        "(self.wall_clock.own_us() - since.wall_us) / 1e6",
        "0.0",
        History("suspend_vm node=n0"),
        also=((" or self.wall_us < other.wall_us", ""),),
    ),
    Mutation(
        "R25",
        "a Redis client that reconnects finds what its new node has",
        "recent=recent,\n            site=site,\n            outlasts",
        "site=site,\n            outlasts",
        History(
            "k node=n0 k=3; advance milliseconds=2500",
            settings="local",
            modes=("plain",),
        ),
    ),
    Mutation(
        "R26",
        "a dropped seal leaves no grave",
        "for seal in seals if self._needs_grave(seal[1])",
        "for seal in ()",
        History(
            "put node=n0; advance milliseconds=200; "
            "watch reader=2 node=n0 waits=True; "
            "watch reader=2 node=n0 waits=True; "
            "watch reader=2 node=n2 waits=True; delete_and_compact; "
            "advance milliseconds=5000; advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R26",
        "a seal that is dropped by range leaves no grave",
        "self.graveyard.bury(pasts.seals)",
        "pass",
        History(
            "put node=n0; advance milliseconds=200; "
            "watch reader=2 node=n0 waits=True; "
            "watch reader=2 node=n0 waits=True; "
            "watch reader=2 node=n2 waits=True; delete_and_compact; "
            "advance milliseconds=5000; advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R26",
        "a full join does not raise the horizon",
        "if stage.fence is not None:\n            self.graveyard.lose()",
        "if stage.fence is not None:\n            assert self.graveyard",
        History("restore_deleted_key node=n0"),
    ),
    Mutation(
        "R26",
        "a reader below the horizon continues without a reset",
        "leq(durable.horizon, since.done) and not is_flushed",
        "not is_flushed",
        History(
            "batch node=n0; advance milliseconds=200; "
            "watch reader=2 node=n0 waits=True; advance milliseconds=1; "
            "watch reader=2 node=n2 waits=True; delete_and_compact; "
            "delete_and_compact key=1; delete_and_compact key=2; "
            "advance milliseconds=5000; replace node=n1; advance milliseconds=2500"
        ),
    ),
    Mutation(
        "R26",
        "a reader below the floor gets a reset",
        "leq(durable.horizon, since.done) and not is_flushed",
        "leq(durable.floor, since.done) and not is_flushed",
        History(
            "put node=n0; advance milliseconds=200; "
            "watch reader=2 node=n0 waits=True; advance milliseconds=1; "
            "watch reader=2 node=n2 waits=True; put node=n0; "
            "advance milliseconds=5000; advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R26",
        "a node that lacks writes continues a feed at once",
        "is None\n            or self.lacks(vv)\n",
        "is None\n",
        History(
            "partition members=n0; put node=n0; advance milliseconds=200; "
            "watch reader=2 node=n0 waits=True; advance milliseconds=1; "
            "watch reader=2 node=n1 waits=False; advance milliseconds=1"
        ),
        also=(("is None or self.lacks(durable.vv):", "is None:"),),
    ),
    Mutation(
        "R26",
        "a change that a page had no room for counts as reported",
        "done if previous is None else join(done, until(upto, previous))",
        "join(done, until(upto, dot))",
        History(
            "watch reader=1 node=n0 waits=True; advance milliseconds=1; "
            "batch node=n0; advance milliseconds=200; advance milliseconds=1; "
            "advance milliseconds=1"
        ),
    ),
)
