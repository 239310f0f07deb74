"""
Counts the bytecodes that this process executes, in all threads, by function.

A callback for each instruction would take several times as long.  So only the first
instruction of each *block* calls back: a run of instructions that is entered only at
its start, and left only at its end.  An exception can leave a block earlier, and the
rest of that block then counts, too.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable
from types import CodeType
from typing import Any, NamedTuple

MONITORING: Any = getattr(sys, "monitoring", None)
"""None before Python 3.12."""
UNCOUNTED = frozenset({"RESUME", "END_FOR", "NOT_TAKEN", "RETURN_GENERATOR"})
"""The interpreter may pass these instructions without an event."""
TOOL = 4
"""An id that ``sys.monitoring`` reserves for no kind of tool."""
_LEAVING = "RETURN", "RAISE", "RERAISE", "YIELD", "CLEANUP_THROW"
_CALLS = -1
"""In place of an offset: the start of a function."""


class Count(NamedTuple):
    """What one function has executed."""

    file: str
    function: str
    bytecodes: float
    calls: float


def block_sizes(code: CodeType) -> dict[int, int]:
    """Return the number of instructions in each block, by the offset of its first."""
    bytecode: Any = dis.Bytecode(code)
    handlers = {entry.target for entry in bytecode.exception_entries}
    sizes: dict[int, int] = {}
    start = None
    for one in dis.get_instructions(code):
        if one.opname in UNCOUNTED:
            start = None
            continue
        if start is None or one.is_jump_target or one.offset in handlers:
            start = one.offset
        sizes[start] = sizes.get(start, 0) + 1
        if one.opcode in dis.hasjrel or one.opname.startswith(_LEAVING):
            start = None
    return sizes


class Counter:
    """Counts between ``start`` and ``stop``; a process can run one at a time."""

    def __init__(self, is_counted: Callable[[str], bool]) -> None:
        """:param is_counted: whether the code of a file counts, given its path."""
        self._is_counted = is_counted
        self._blocks: list[tuple[CodeType, dict[int, int]]] = []
        """Each function that has run, and the sizes of its blocks."""
        self._runs: dict[int, dict[int, int]] = {}
        """How often each block has begun, by the id of its code and by its offset.  The
        hash of the code itself would be computed anew for each event."""

    def start(self) -> None:
        """Begin to count from zero."""
        self._blocks, self._runs = [], {}
        events = MONITORING.events
        MONITORING.use_tool_id(TOOL, "bytecodes")
        MONITORING.register_callback(TOOL, events.INSTRUCTION, self._on_instruction)
        MONITORING.register_callback(TOOL, events.PY_START, self._on_start)
        MONITORING.restart_events()
        MONITORING.set_events(TOOL, events.INSTRUCTION | events.PY_START)

    def stop(self) -> list[Count]:
        """Return the counts of the functions that have run since the start."""
        MONITORING.set_events(TOOL, 0)
        MONITORING.free_tool_id(TOOL)
        counts = []
        for code, sizes in self._blocks:
            runs = self._runs[id(code)]
            bytecodes = sum(size * runs[offset] for offset, size in sizes.items())
            counts.append(
                Count(code.co_filename, code.co_qualname, bytecodes, runs[_CALLS])
            )
        return counts

    def _on_start(self, code: CodeType, offset: int) -> object:
        try:
            self._runs[id(code)][_CALLS] += 1
        except KeyError:
            return self._on_unknown(code, _CALLS)
        return None

    def _on_instruction(self, code: CodeType, offset: int) -> object:
        try:
            self._runs[id(code)][offset] += 1
        except KeyError:
            return self._on_unknown(code, offset)
        return None

    def _on_unknown(self, code: CodeType, offset: int) -> object:
        if id(code) in self._runs or not self._is_counted(code.co_filename):
            # No counted block begins here.  The interpreter will not call for it again.
            return MONITORING.DISABLE
        self._blocks.append((code, sizes := block_sizes(code)))
        self._runs[id(code)] = dict.fromkeys([*sizes, _CALLS], 0)
        return self._on_instruction(code, offset)
