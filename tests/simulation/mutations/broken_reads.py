"""One or more ways to break each rule from R24 on: lists, the feed, expiry, updates."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_BELOW_HORIZON = "leq(durable.horizon, since.done) and not is_flushed"

MUTATIONS = (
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
        "DBSIZE counts the keys that have just expired",
        "return recounted(counts, old, new)",
        "return counts",
        "tests.resp.test_listings.ListingTests.test_counting",
    ),
    Mutation(
        "R24",
        "the payload of a page leaves out deleted keys",
        "            examined.append(siblings)\n",
        "            examined.append(siblings if visible(siblings) else ())\n",
        History(
            "batch node=n0; advance milliseconds=200; delete node=n0; "
            "advance milliseconds=50; list client=1 node=n0; "
            "advance milliseconds=200"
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
        "R24",
        "a page counts as fresh without what its writes depend on",
        "fresh = not replica.lacks(SEVERAL_KEYS, vector)",
        "fresh = not replica.lacks(SEVERAL_KEYS, request.payload.vector)",
        "tests.requests.store_reads.test_queries.ListTests."
        "test_page_that_lacks_what_its_writes_depend_on_is_stale",
    ),
    Mutation(
        "R24",
        "listings pass over hidden values",
        " OR {IS_HIDDEN})",
        ")",
        "tests.storage.sqlite.test_hiding.HidingTests.test_steps_do_not_grow",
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
            "get_with_max_staleness client=2 node=n1 key=1; "
            "advance milliseconds=700"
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
            modes=("plain",),
            settings="local",
        ),
    ),
    Mutation(
        "R25",
        "the answer to a pull does not name the writes that a proxy has dropped",
        "{} if header.whole else dict(self.replica.durable.dropped)",
        "{}",
        "tests.protocol.test_reads.StalenessTests.test_a_proxy_that_has_dropped_writes",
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
        "a seal leaves no grave if its key has other versions",
        "bury(compaction.dropped_seals(before, siblings))",
        "bury([] if siblings else compaction.dropped_seals(before, siblings))",
        "tests.core.queries.test_feed.TrapTests."
        "test_deletion_leaves_a_grave_beside_a_concurrent_write",
        also=(
            (
                "bury(pasts.seals)",
                "bury(s for s in pasts.seals if not self.antichains.applied(s[1])[1:])",
            ),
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
        _BELOW_HORIZON,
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
        _BELOW_HORIZON,
        _BELOW_HORIZON.replace("horizon", "floor"),
        History(
            "put node=n0; advance milliseconds=200; "
            "watch reader=2 node=n0 waits=True; advance milliseconds=1; "
            "watch reader=2 node=n2 waits=True; put node=n0; "
            "advance milliseconds=5000; advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R26",
        "a node continues a feed if it covers what is done, not what was seen",
        "leq(self._since.seen, vv)",
        "leq(self._since.done, vv)",
        "tests.core.queries.test_feed.TrapTests."
        "test_page_may_show_more_than_its_checkpoint",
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
        "changes during the first listing are not reported",
        "since = since._replace(after=after)",
        "since = since._replace(after=after, done=vv)",
        "tests.core.queries.test_feed.TrapTests.test_change_during_the_listing_is_reported",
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
    Mutation(
        "R26",
        "a feed is live although changes came during its round",
        "is_caught_up = since.after is None and leq(vv, since.done)",
        "is_caught_up = since.after is None and self._scan_end is None",
        "tests.core.queries.test_feed.TrapTests."
        "test_deletion_leaves_a_grave_beside_a_concurrent_write",
    ),
    Mutation(
        "R27",
        "a value that has expired is shown",
        "self.value is None or 0 < self.expires <= (wall_us or EMPTIED)",
        "self.value is None",
        "tests.requests.write.test_expiry.ExpiryTests.test_every_node_hides_it",
    ),
    Mutation(
        "R27",
        "a value is removed when it has expired by one clock",
        "min([clock.own_us(), clock.now_us(), *clocks_us])",
        "clock.own_us()",
        History(
            "skew node=n0 seconds=3600; put_with_ttl node=n1 seconds=5; "
            "advance milliseconds=2500; advance milliseconds=2500"
        ),
    ),
    Mutation(
        "R27",
        "an expired value is sealed before it is stable",
        "all(leq(version.upto, stable) for version in siblings)",
        "all(v.value is not None or leq(v.upto, stable) for v in siblings)",
        "tests.core.gc.test_compaction.SettledTests."
        "test_an_expired_value_is_sealed_only_when_it_is_stable",
    ),
    Mutation(
        "R27",
        "an expired value is replaced by an ordinary tombstone",
        "((key, None, 0), SEAL_TS, ()) for key in left_out",
        "((key, None, 0), max(v.expires - 1 for v in "
        "self.antichains.applied(key)), ()) for key in left_out",
        History(
            "put_with_ttl node=n0 seconds=1; advance milliseconds=5000; "
            "advance milliseconds=5000"
        ),
    ),
    Mutation(
        "R27",
        "a delete leaves a value that has expired at its node only",
        "replica.has_value(write.key)",
        "replica.etag(write.key, wall_us=self._door.runtime.wall_us())",
        "tests.requests.write.test_expiry.ExpiryTests."
        "test_a_delete_holds_for_nodes_whose_clocks_are_behind",
    ),
    Mutation(
        "R28",
        "VV covers lost writes, and nothing says so (H22)",
        "self.cuts.give_up(lost, self.applied_vv)",
        "assert self.cuts",
        "tests.protocol.test_lost_writes.ReturnTests.test_h22_the_old_disk_is_put_back",
    ),
    Mutation(
        "R28",
        "a write that was given up is not written again (H23)",
        "if not any(replica.cuts.above(version.dot)",
        "if any(version.dot",
        History("return_deleted_write node=n0"),
    ),
    Mutation(
        "R28",
        "what such writes had deleted is not removed elsewhere",
        "copied.returned.end()",
        "assert copied",
        "tests.protocol.test_lost_writes.ReturnTests."
        "test_h23_also_if_its_seal_was_given_up",
    ),
    Mutation(
        "R28",
        "of several lost writes only one is given up (H24)",
        "self.set_vv_and_floor(join(self.applied_vv, heard_of), EMPTY)",
        "self.set_vv_and_floor(including(self.applied_vv, min(lost.items())), EMPTY)",
        "tests.protocol.test_lost_writes.GivenUpTests."
        "test_h24_writes_are_given_up_with_their_past",
    ),
    Mutation(
        "R28",
        "versions are taken from nodes that know other cuts (H25)",
        "if theirs != self.known:",
        "if self.known is None:",
        "tests.protocol.test_lost_writes.ReturnTests."
        "test_h25_a_delta_arrives_before_the_cuts",
        also=(
            ("if request.cuts != cuts_id(replica.cuts.known):", "if not request:"),
            ("return own_cuts.known == cuts", "return own_cuts is not None"),
        ),
    ),
    Mutation(
        "R28",
        "a reader continues that has received what was given up (H26)",
        "any(checkpoint.seen.get(actor, 0) > cut for actor, cut in cuts.items())",
        "False",
        "tests.protocol.test_lost_writes.ReturnTests."
        "test_h26_a_reader_of_the_feed_begins_anew",
    ),
    Mutation(
        "R28",
        "two processes under one name give up each other's writes",
        "replica_set.of(peer).hears_double",
        "False",
        "tests.protocol.test_lost_writes.GivenUpTests."
        "test_h12_two_processes_under_one_name",
    ),
    Mutation(
        "R28",
        "a write is given up while a member may be getting it",
        "max(since, members.last_loss)",
        "since",
        "tests.protocol.test_lost_writes.GivenUpTests."
        "test_h12_the_wait_begins_anew_when_a_member_restarts",
    ),
    Mutation(
        "R28",
        "a node goes on under an actor that was cut",
        "if any(actor in replica.cuts.heard for",
        "if any(not actor for",
        "tests.protocol.test_lost_writes.ReturnTests."
        "test_h23_a_removed_node_returns_with_its_writes",
    ),
    Mutation(
        "R28",
        "the delete of a write that was given up is sealed (H27)",
        "if value is None and self.after_missing:",
        "if not self.actor:",
        "tests.protocol.test_lost_writes.DeletedMeanwhileTests."
        "test_h27_the_value_stays_deleted",
    ),
    Mutation(
        "R28",
        "the copies of all returning writes share their actors",
        "has_past = leq(past, replica.applied.vv)",
        "has_past = True",
        "tests.protocol.test_lost_writes.ReturnTests."
        "test_a_copy_replaces_no_write_that_another_key_names",
    ),
    Mutation(
        "R28",
        "a new node gives up the writes of the cluster to which it will be added",
        "and (self.members.view or replica.durable.vv)",
        "",
        "tests.protocol.test_lost_writes.NewNodeTests."
        "test_an_empty_node_gives_up_nothing",
    ),
    Mutation(
        "R29",
        "a protocol version is used as soon as all live members speak it",
        "for name in members.peers]",
        "for name in members.alive() - {members.me}]",
        "tests.cluster.test_updates.UpdateTests.test_a_dead_member_counts",
    ),
    Mutation(
        "R29",
        "members follow a protocol version that a new node only assumes",
        "protocol=self._protocol.agreed,",
        "protocol=self._protocol.version,",
        "tests.cluster.test_updates.UpdateTests.test_an_empty_disk_raises_no_version",
    ),
    Mutation(
        "R29",
        "the format of a new store waits for a member that has never started",
        "max(membership.protocol, membership.assumed)",
        "membership.protocol",
        "tests.cluster.test_updates.NewClusterTests.test_a_member_has_never_started",
    ),
    Mutation(
        "R29",
        "an updated node without a view keeps the format of its store",
        "            self._assumed = self.speaks\n",
        "            pass\n",
        "tests.cluster.test_updates.NewClusterTests.test_a_lone_node_is_updated",
    ),
)
