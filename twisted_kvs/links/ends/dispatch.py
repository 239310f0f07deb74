"""Passes the call of a rule to the function that answers it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.links.calls import checks, mirrors, queues
from twisted_kvs.links.calls.base import RuleCall

from . import digests, repairs, updates
from .mirrors import MirrorEnd
from .queues import QueueEnd
from .store import LinkStore

_NEW_CALLS: dict[type, Callable[[MirrorEnd, Any], Awaitable[object]]] = {
    mirrors.Update: updates.update,
    mirrors.AskRoom: lambda end, _: end.store.least_room(for_mirror=True),
    mirrors.ReadKeys: repairs.read_keys,
    mirrors.ReadItems: repairs.read_items,
    checks.ListRanges: digests.list_ranges,
    checks.CompareRanges: digests.compare_ranges,
    checks.ListDigests: digests.list_digests,
}
"""The calls of a mirror that 0.8.0 lacks."""


def answer(store: LinkStore, shop: str, call: RuleCall[Any]) -> Awaitable[object]:
    """Answer a call; ``shop`` is empty in the shop itself."""
    mirror, queue = MirrorEnd(store, shop, call.rule), QueueEnd(store, shop, call.rule)
    match call:
        case mirrors.ReadPart():
            return mirror.read_part(call)
        case mirrors.FindMissing():
            return mirror.find_missing(call)
        case mirrors.ListNames():
            return mirror.list_names(call)
        case mirrors.Load():
            return mirror.load()
        case mirrors.Apply():
            return mirror.apply(call)
        case mirrors.Publish():
            return mirror.publish(call)
        case queues.Offer():
            return queue.offer(call)
        case queues.Confirm():
            return queue.confirm(call)
        case queues.LastReceived():
            return queue.last_received(call)
        case queues.Accept():
            return queue.accept(call)
        case queues.WouldAccept():
            return queue.would_accept(call)
    if type(call) not in _NEW_CALLS:
        raise BadRequest("this call needs a stream")
    if not mirror.has_new_calls:
        raise BadRequest("this call needs 0.9.0 or later at all members")
    return _NEW_CALLS[type(call)](mirror, call)
