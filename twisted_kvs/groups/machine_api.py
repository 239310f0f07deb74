"""
The operators' routes at the public port, which combine all groups.

Invariant: a group that does not answer makes a check or a change fail.  The status, the
activity and the metrics are still answered, with what the other groups know.

Rules: G3, a machine lives and dies as a whole; G6, several keys.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import itemgetter
from typing import TypeAlias

import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.status import GroupStatuses, SilentGroup, Status
from twisted_kvs.web.api import Answer, error_answer
from twisted_kvs.web.messages.bodies import NodeDetails, Replicas, to_json
from twisted_kvs.web.messages.parsing import parse_form, parse_group
from twisted_kvs.web.operators.activity_api import RecentActivity
from twisted_kvs.web.operators.conflicts_api import LostWrites
from twisted_kvs.web.operators.group_metrics import join_metrics
from twisted_kvs.web.port.request import HttpRequest

from .connections import GroupConnections, Procedure, gather
from .merged_status import machine_activity, machine_status
from .relay import HTTP, LONG_HTTP, RelayedRequest, relay
from .router import MachineOperations

_OK = 200
_SHORT_HTTP: Procedure[RelayedRequest, Answer] = Procedure(
    HTTP.name, RelayedRequest, Answer, limit_s=0.7
)
"""The HTTP relay with a short time limit, for the status and the activity.  Clients
give up on a node after a second, and would not learn which group is silent."""
_REMOVAL: Procedure[RelayedRequest, Answer] = Procedure(
    HTTP.name, RelayedRequest, Answer, limit_s=3600.0
)
"""The HTTP relay for the removal of a member, which may wait until its data is
copied."""
_Merge: TypeAlias = Callable[[list[Answer]], Answer]
_Operation: TypeAlias = Callable[[HttpRequest], Deferred[Answer]]


def machine_operations(connections: GroupConnections) -> MachineOperations:
    """
    Return, by path, the HTTP operations that ask all groups and merge the answers.
    """
    ask_all = partial(_ask_all, connections)
    ask_tolerantly = partial(_ask_tolerantly, connections)
    status = partial(ask_tolerantly, _SHORT_HTTP, _status)
    check_all = partial(ask_all, itemgetter(0))
    update_view = partial(_update_view, connections)
    return {
        b"/health/live": check_all,
        b"/health/ready": check_all,
        b"/health/main": check_all,
        b"/health/primary": check_all,
        b"/kv-store/get_node_details": partial(ask_all, _details),
        b"/kv-store/get_all_replicas": partial(ask_all, _replicas),
        b"/kv-store/update_view": update_view,
        b"/kv-store/update-view": update_view,
        b"/kvs/status": partial(_one_or_all, connections, status),
        b"/kvs/activity": partial(ask_tolerantly, _SHORT_HTTP, _activity),
        b"/kvs/conflicts": partial(ask_all, _conflicts),
        b"/kvs/console": partial(_console, connections),
        b"/metrics": partial(ask_tolerantly, HTTP, _metrics),
    }


def _one_or_all(
    connections: GroupConnections, of_all: _Operation, request: HttpRequest
) -> Deferred[Answer]:
    group = parse_group(request.query, connections.groups)
    return of_all(request) if group is None else relay(connections, group, request)


def _update_view(
    connections: GroupConnections, request: HttpRequest
) -> Deferred[Answer]:
    is_removal = parse_form(request.query).get("type") == "remove"
    procedure = _REMOVAL if is_removal else HTTP
    if (group := parse_group(request.query, connections.groups)) is not None:
        return relay(connections, group, request, procedure)
    # A view change that fails in some groups can be repeated in all.
    return _ask_all(connections, itemgetter(0), request, procedure)


def _console(connections: GroupConnections, request: HttpRequest) -> Deferred[Answer]:
    group = parse_group(request.query, connections.groups)
    return relay(connections, group or 0, request, LONG_HTTP)


def _ask_all(
    connections: GroupConnections,
    merge: _Merge,
    request: HttpRequest,
    procedure: Procedure[RelayedRequest, Answer] = HTTP,
) -> Deferred[Answer]:
    def answer(answers: list[Answer]) -> Answer:
        failed = [one for one in answers if one.status != _OK]
        return failed[0] if failed else merge(answers)

    calls = [relay(connections, n, request, procedure) for n in connections.groups]
    return gather(calls).addCallback(answer)


def _ask_tolerantly(
    connections: GroupConnections,
    procedure: Procedure[RelayedRequest, Answer],
    merge: _Merge,
    request: HttpRequest,
) -> Deferred[Answer]:
    """
    Ask all groups, and merge their answers even if some groups fail.

    :param merge: also gets the errors of groups.  If all have failed, this group's
        error is returned instead.
    """

    def to_answer(failure: Failure) -> Answer:
        if not isinstance(failure.value, KVSError):
            failure.raiseException()
        return error_answer(failure.value)

    def answer(answers: list[Answer]) -> Answer:
        has_answer = any(one.status == _OK for one in answers)
        return merge(answers) if has_answer else answers[connections.slot_range.number]

    calls = [relay(connections, n, request, procedure) for n in connections.groups]
    return gather([call.addErrback(to_answer) for call in calls]).addCallback(answer)


def _details(answers: list[Answer]) -> Answer:
    """Merge the groups' node details: a replica in any group counts as a replica."""
    bodies = [msgspec.json.decode(one.body, type=NodeDetails) for one in answers]
    return Answer(_OK, to_json(max(bodies, key=lambda one: one.replica == "Yes")))


def _replicas(answers: list[Answer]) -> Answer:
    bodies = [msgspec.json.decode(one.body, type=Replicas) for one in answers]
    names = {name: None for one in bodies for name in one.replicas}
    return Answer(_OK, to_json(Replicas(list(names))))


def _status(answers: list[Answer]) -> Answer:
    groups = GroupStatuses(
        msgspec.json.decode(one.body, type=Status)
        if one.status == _OK
        else SilentGroup(n, msgspec.json.decode(one.body)["msg"])
        for n, one in enumerate(answers)
    )
    return Answer(_OK, to_json(machine_status(groups)))


def _activity(answers: list[Answer]) -> Answer:
    texts = [one.body for one in answers if one.status == _OK]
    bodies = [msgspec.json.decode(body, type=RecentActivity) for body in texts]
    activity = machine_activity(bodies, is_complete=len(bodies) == len(answers))
    return Answer(_OK, to_json(activity))


def _conflicts(answers: list[Answer]) -> Answer:
    bodies = [msgspec.json.decode(one.body, type=LostWrites) for one in answers]
    lost = [write for one in bodies for write in one.lost]
    lost.sort(key=lambda write: float(write.timestamp), reverse=True)
    until = max([one.dropped_until for one in bodies], key=lambda ts: float(ts or 0))
    silent = sorted({name for one in bodies for name in one.unanswered})
    return Answer(_OK, to_json(LostWrites(lost, until, silent)))


def _metrics(answers: list[Answer]) -> Answer:
    texts = [one.body if one.status == _OK else None for one in answers]
    first = next(one for one in answers if one.status == _OK)
    return first._replace(body=join_metrics(texts))
