"""
Links between shops and head office: one shop on a slow line, and a thousand shops.

``link_lines.py`` and ``link_fleet.py`` have the parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field

from . import link_fleet, link_lines
from .processes import Sandbox
from .report import Row

_Measure = Callable[[Sandbox, link_lines.Plan], list[Row]]
_WAITING: dict[str, list[_Measure]] = {
    "backlog": [link_lines.pulled_backlog, link_lines.pushed_backlog],
    "refused": [link_lines.refused_order],
}
"""These parts take minutes, and almost no CPU time; they run beside ``_BUSY``."""
_BUSY: dict[str, _Measure] = {
    "field": link_lines.changed_field,
    "check": link_lines.equal_check,
}
PARTS = *_WAITING, *_BUSY, *link_fleet.PARTS


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    parts: tuple[str, ...] = PARTS
    lines: link_lines.Plan = field(default_factory=link_lines.Plan)
    fleet: link_fleet.Plan = field(default_factory=link_fleet.Plan)


QUICK = Plan(lines=link_lines.QUICK, fleet=link_fleet.QUICK)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure the lines, and then the fleets, which need the machine for themselves."""
    # The sandboxes end first: that ends the threads if the run is interrupted.
    with ThreadPoolExecutor() as threads, ExitStack() as stack:

        def new_sandbox() -> Sandbox:
            return stack.enter_context(Sandbox(parent=sandbox.directory))

        waiting = [
            threads.submit(part, new_sandbox(), plan.lines)
            for name in plan.parts
            for part in _WAITING.get(name, ())
        ]
        for name in filter(_BUSY.__contains__, plan.parts):
            yield from _BUSY[name](new_sandbox(), plan.lines)
        for one in waiting:
            yield from one.result()
    yield from link_fleet.measure(sandbox, plan.fleet, plan.parts)
