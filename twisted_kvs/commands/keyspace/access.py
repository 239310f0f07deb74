"""
Stops a command or script as soon as it does something that it may not do at this node.

Take a cluster with two sites and some local keys, but not ``n``: the primary of the
whole cluster must run all commands for that key.  A client at each site sends::

    EVAL "return redis.call('INCR', 'n')" 0

The client's node routes a command by the keys that it names, and this script names
none.  So each site's own primary would run it, and both clients could get the number 1.
No check before the script runs is enough, because only the running script shows which
keys it uses.

So the ``Keyspace`` calls ``Access.check_key`` for each key that a step (a command,
transaction or script) reads or writes.  At a site's own primary, ``n`` raises
``MustLeaveSite``.  The step writes nothing, and the client's node sends it to the
cluster's primary.  The two clients get 1 and 2.  The same check enforces access tokens,
majority keys, the keys of an owner, and the keys of this group (shard).

Other checks depend on what a command turns out to do.  ``Keyspace.finish`` calls
``check_room``, a change of a TTL calls ``check_renewal``, and a command that must not
run twice calls ``check_first_run``.

The example is in ``test_scripts_and_transactions`` in ``resp/test_site_keys.py``.
The rule for ordered keys: ``docs/internals/protocol/sites.md``.

Rules: R31, renewals; R33, changes of CRDTs; R45, eviction; R48, ordered keys and ids;
R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from twisted_kvs.commands.command import Command, Trait
from twisted_kvs.commands.node_state.step_context import Edit, StepContext
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import MAYBE_EXECUTED, BadRequest, NotServing, Unanswered
from twisted_kvs.core.gc.usage import readable_bytes, value_bytes
from twisted_kvs.core.keys.databases import in_words
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import Outline

from .receipts import MustLeaveSite


class NeedsMajority(Exception):
    """
    A step has met a majority key, but no majority of the members has confirmed its
    request.
    """


class Access(Struct, gc=False):
    """What one step may do.  A check that fails raises an error that ends the step."""

    _context: StepContext
    token: AccessToken | None
    """The client's access token; None allows all keys."""
    _is_owner: bool
    """Whether the step may write the keys that only their owner may write."""
    needs_room: bool = False
    """
    Whether a command that may add data has run while growth is limited: at the cap
    (``maxmemory``), in a write that must leave room, or under a quota.
    """
    _is_in_script: bool = False
    _script_has_written: bool = False
    """Whether the running script has called a command that writes."""
    _job_counter: str | None = None
    """The key from which the last script's library takes the ids of jobs."""

    def begin_script(self, keys: Sequence[str]) -> None:
        """:param keys: the first keys that the script declares."""
        self._is_in_script, self._script_has_written = True, False
        rules, token = self._context.node.key_rules, self.token
        job = rules.recognize(keys, token and token.may_write)
        self._job_counter = None if job is None else job.counter

    def end_script(self) -> None:
        self._is_in_script = self._script_has_written = False

    def note_command(self, command: Command[Any, Any]) -> None:
        """
        Note a command that may add data at the cap.  As in Redis, a script goes
        on once it has begun to write, so that workers can drain a full queue.
        """
        rules = self._context.writes
        if command.writes and (rules.refusal or rules.leaves_room or rules.has_quota):
            may_go_on = Trait.AT_CAP in command.traits or self._script_has_written
            self.needs_room |= not may_go_on
            if self._is_in_script:
                self._script_has_written = True

    def note_growth(self) -> None:
        """Note that a command with ``Trait.AT_CAP`` adds data after all."""
        self.needs_room = True

    def check_room(
        self, edits: Mapping[str, Edit], earlier: Mapping[str, Edit]
    ) -> None:
        """
        Raise ``CapReached`` if a command that ``needs_room`` has added data at the cap.
        For the owner's limits, note the growth: the node checks it before it writes.
        """
        context, growth = self._context, 0
        rules = context.writes
        notes_growth = rules.leaves_room or rules.has_quota
        if not (self.needs_room and (rules.refusal or notes_growth)):
            return
        is_state = context.node.key_rules.owner.is_state
        for key, edit in edits.items():
            if self._is_owner and is_state(head_of(key)):
                continue
            growth += _size(key, edit)
            if key in earlier:
                growth -= _size(key, earlier[key])
            else:
                growth -= readable_bytes(context.state.siblings(key), context.wall_us)
        if notes_growth:
            context.growth += growth
        if growth > 0 and rules.refusal and not rules.leaves_room:
            raise rules.refusal.with_traceback(None)

    def check_key(self, key: str, right: str) -> None:
        """
        Check that the access token and the owner allow a key, and that the key belongs
        to this group (shard).

        :raises MustLeaveSite: for an ordered key that a script has not declared.
        :raises NeedsMajority: for a majority key that a script has not declared.
        """
        if self.token is not None:
            self.token.check_right(right)
            self.token.check_key(key)
        rules = self._context.node.key_rules
        is_guarded = rules.has_owned_keys and right == "write" and not self._is_owner
        if is_guarded and (refusal := rules.owned.refusal(key)):
            raise refusal
        rule = rules.of(key)
        if rule.needs_majority and self._context.lacks_votes:
            raise NeedsMajority
        if self._context.writes.is_for_site and not rule.is_local:
            raise MustLeaveSite
        is_local = self._context.node.holds
        if is_local is not None and not is_local(key):
            # Only scripts and SORT get here.  The text begins like the error of Redis.
            raise BadRequest(
                "Script attempted to access a non local key in a cluster node: "
                f"{in_words(key)}; nothing was written"
            )

    def check_listing(self, prefix: str) -> None:
        """
        Check that the access token may read all keys with a prefix.

        :raises MustLeaveSite: if the listing may show ordered keys.
        """
        if self.token is not None:
            self.token.check_right("read")
            self.token.check_key(prefix)
        context = self._context
        if context.writes.is_for_site and not context.node.key_rules.usual.is_local:
            raise MustLeaveSite

    def check_first_run(self) -> None:
        """
        Raise ``Unanswered`` if another replica may have run this request already.

        Call this before a change that is not idempotent.  If the primary stores ``INCR
        n`` and dies before it answers, the next primary gets a retry.  To run it would
        count twice once the old primary returns, so the client gets ``UNKNOWN``.
        """
        if self._context.writes.is_repeat:
            raise Unanswered(MAYBE_EXECUTED)

    def id_offset(self, key: str) -> int | None:
        """
        Return the remainder modulo ``ID_STEP`` that all ids of this node have.  Return
        None unless the key makes ids.
        """
        context = self._context
        if not (key == self._job_counter or context.node.key_rules.of(key).makes_ids):
            return None
        context.makes_ids = True
        if (offset := context.node.id_offset()) is None:
            raise NotServing(
                "this node reaches no replica that serves, so it might return an id "
                "twice; ask another node"
            )
        return offset

    def check_renewal(self, version: Outline) -> None:
        """
        Raise ``NotServing`` if a new TTL might revive a deleted value.

        A new TTL writes the value again.  A proxy that is cut off may still hold a
        value whose delete the replicas have already compacted, and ``EXPIRE`` would
        bring it back.
        """
        if not self._context.writes.may_renew(version):
            raise NotServing(
                "this node reaches no replica that serves, so the value may have "
                "been deleted; ask another node"
            )


def _size(key: str, edit: Edit) -> int:
    new = edit.held
    return value_bytes(key, len(new.value)) if new and new.expires != EMPTIED else 0
