"""Sends the calls of shops to the HTTP port of a head office in memory."""

from __future__ import annotations

import gzip
import json
from typing import Any

from msgspec.structs import replace

from tests.support.groups.machines import Collector, Machine, MachinesCase, Reply
from twisted_kvs import tap
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.release import RELEASE
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.reports import Hold, Report, RuleStatus

from .chain import RULES

SECRET = b"s" * 32
HOLD = Hold("h1", deletes=2, replaces=1, examples=["private"])
NOW = 1.8e9


def pass_wall_time(case: MachinesCase) -> None:
    """Let the wall clock of the nodes that start from now on follow their network."""
    start = NOW - case.network.seconds()
    case.patch(tap, "wall_us", lambda: int((start + case.network.seconds()) * 1e6))


def token_of(
    rules: LinkRules = RULES, *, secret: bytes = SECRET, now: float = NOW
) -> str:
    """Return the token of a shop."""
    return LinkToken.issue(rules, days=90, now=now).encode(secret)


def send(office: Machine, call: object, token: str = "") -> Collector:
    """Send a call, JSON or the bytes of a body; wait for the answer to begin."""
    body = call if isinstance(call, bytes) else gzip_messages.encode(call)
    header = f"Bearer {token or token_of()}"
    client = office.send("POST", "/v1/link", body, Authorization=header)
    for _ in range(1000):
        if client.data:
            return client
        office.network.advance(0.01)
    raise AssertionError(f"no answer to {call!r:.200}")


def content(reply: Reply) -> Any:
    """Return the answer to a call that has succeeded."""
    assert reply.status == 200, reply
    return json.loads(gzip.decompress(reply.body))


def status_report(
    *, held: bool = False, reason: str = "", every_s: float = 30
) -> Report:
    """Return a report for ``RULES``, in which the push may be held."""
    rules = [RuleStatus(rule, "live") for rule in RULES.rules()]
    if held:
        rules[1] = RuleStatus(Rule("push", "sale:"), "held", reason, hold=HOLD)
    return Report(RELEASE, every_s, 0, rules, at=1.0, can_check=True, ca_id="")


def report(office: Machine, name: str = RULES.name, **state: Any) -> Any:
    """Let a shop report that it has done its check; return head office's answer."""
    token, status = token_of(replace(RULES, name=name)), status_report(**state)
    check = content(send(office, status, token).reply)["check"]
    return content(send(office, replace(status, check=check), token).reply)
