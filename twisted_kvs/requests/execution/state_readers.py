"""
Builds the parts of a ``StepContext`` that last as long as their node: the readers
through which Redis commands see the store.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import NoReturn

from msgspec.structs import replace

from twisted_kvs.commands.meter import RunLater
from twisted_kvs.commands.node_state.open_values import OpenValues
from twisted_kvs.commands.node_state.step_context import Lua, NodeParts, StateReader
from twisted_kvs.commands.node_state.variables import no_variables
from twisted_kvs.core.gc.key_counts import KeyCounts
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.queries.owner_records import follow_records
from twisted_kvs.core.replica.crdt_editor import process_of, writer_of
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Outlines
from twisted_kvs.requests.site_rules import SiteRules
from twisted_kvs.runtime.environment import Runtime


def node_parts(
    runtime: Runtime,
    replica: Replica,
    *,
    lua: Lua,
    stored_counts: Callable[[int, Collection[str]], KeyCounts | None],
    site_rules: SiteRules,
    may_use: Callable[[str], bool],
    has_shortcuts: bool,
) -> NodeParts:
    """Return the parts of a node that both reading and writing steps use."""
    memory = runtime.settings.memory
    return NodeParts(
        rng=runtime.rng,
        wall_us=runtime.wall_us,
        lua=lua,
        variables=no_variables(memory),
        summaries=replica.antichains.summaries,
        open_values=OpenValues(memory) if has_shortcuts else None,
        page_size=runtime.settings.page_size,
        memory=memory,
        reply_room=runtime.reply_room,
        holds=may_use,
        is_stable=replica.is_stable,
        may_lack=partial(_may_lack, replica),
        sealed_keys=replica.sealed_keys,
        flushed=replica.antichains.flushed,
        crdt_keys=replica.antichains.crdt_keys,
        actor=lambda: replica.actor,
        follow_owner=partial(follow_records, runtime.key_rules, replica.antichains),
        stored_counts=stored_counts,
        reads=replica.recent_reads,
        key_rules=runtime.key_rules,
        id_offset=site_rules.id_offset,
        entry_offset=site_rules.entry_offset,
    )


def _may_lack(replica: Replica, writer: bytes) -> bool:
    if not replica.has_all():
        return True
    cuts = replica.cuts.known
    return bool(cuts) and process_of(writer) in map(process_of, map(writer_of, cuts))


def durable_state(replica: Replica) -> StateReader:
    """Return the state that reads see."""
    antichains = replica.antichains
    return StateReader(
        siblings=antichains.durable,
        load=antichains.values.load,
        values=antichains.values,
        listed=partial(_listed, replica, applied=False),
        search=antichains.search,
        unstored_keys=tuple,
        prepare=antichains.prepare,
        rows=antichains.durable_rows,
        # ``Replica.has_all`` also counts writes that are not durable yet.
        has_all=lambda: False,
    )


def applied_state(replica: Replica) -> StateReader:
    """Return the state that writes see, which includes uncommitted writes."""
    antichains = replica.antichains
    return StateReader(
        siblings=antichains.applied,
        load=antichains.values.load,
        values=antichains.values,
        listed=partial(_listed, replica, applied=True),
        search=partial(antichains.search, applied=True),
        unstored_keys=antichains.unstored_keys,
        prepare=antichains.prepare,
        rows=antichains.applied_rows,
        has_all=replica.has_all,
    )


def unchanged_state(replica: Replica) -> StateReader:
    """
    Return the durable state, as far as it equals the applied state in this turn.  The
    reader raises ``RunLater`` for a key with uncommitted writes, and for any search or
    count.
    """
    antichains = replica.antichains
    changed = set(map(head_of, antichains.pending_keys()))

    def siblings(key: str) -> Outlines:
        if key in changed or antichains.is_changing_all or antichains.is_pending(key):
            raise RunLater
        return antichains.durable(key)

    def search(*_: object) -> NoReturn:
        raise RunLater

    return replace(
        durable_state(replica), siblings=siblings, search=search, unstored_keys=search
    )


def _listed(
    replica: Replica, first: str, *, applied: bool
) -> Iterator[tuple[str, Outlines]]:
    # A lister is valid for one turn only.
    return replica.antichains.lister(values=False, applied=applied)(first)
