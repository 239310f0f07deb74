"""The routes for operators at the public port, which speak for all groups (G3, G6)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec
from twisted.internet.defer import Deferred

from twisted_kvs.web.api import Answer
from twisted_kvs.web.bodies import NodeDetails, Replicas, to_json
from twisted_kvs.web.port.request import HttpRequest

from .front import OfMachine
from .links import Links, gather
from .relay import relay

_OK = 200


def machine_operations(links: Links) -> OfMachine:
    """Return the operations that ask all groups, and make one answer of theirs."""
    merges = {
        b"/health/live": _first,
        b"/health/ready": _first,
        b"/kv-store/get_node_details": _details,
        b"/kv-store/get_all_replicas": _replicas,
        # If it fails in some groups, it can be repeated in all.
        b"/kv-store/update_view": _first,
        b"/kv-store/update-view": _first,
    }
    return {path: partial(_ask_all, links, merge) for path, merge in merges.items()}


def _ask_all(
    links: Links, merge: Callable[[list[Answer]], Answer], request: HttpRequest
) -> Deferred[Answer]:
    def answer(answers: list[Answer]) -> Answer:
        failed = [one for one in answers if one.status != _OK]
        return failed[0] if failed else merge(answers)

    asked = [relay(links, group, request) for group in range(links.share.groups)]
    return gather(asked).addCallback(answer)


def _first(answers: list[Answer]) -> Answer:
    return answers[0]


def _details(answers: list[Answer]) -> Answer:
    """A machine is a replica if it is one in any group."""
    found = [msgspec.json.decode(one.body, type=NodeDetails) for one in answers]
    return Answer(_OK, to_json(max(found, key=lambda one: one.replica == "Yes")))


def _replicas(answers: list[Answer]) -> Answer:
    found = [msgspec.json.decode(one.body, type=Replicas) for one in answers]
    names = {name: None for one in found for name in one.replicas}
    return Answer(_OK, to_json(Replicas(list(names))))
