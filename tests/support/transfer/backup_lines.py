"""Small backups, written by hand."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from tests.support.groups.machines import key_in
from twisted_kvs.transfer.backups.files import increment_header

Line = dict[str, Any]
PAGE = 50_000
"""The cap of a group has room for 20 values of this size."""
SECRET = "s" * 40
JOBS: Line = {"type": "key", "key": "jobs", "kind": "list", "value": ["a", "b"]}


def put(name: str, size: int = PAGE, **more: object) -> Line:
    """Return the line of a value; all keys are in one group."""
    return {"type": "key", "key": key_in(0, 2, f"{name}/"), "value": "x" * size, **more}


def delete(name: str) -> Line:
    """Return the line of a delete."""
    return {"type": "key", "key": put(name)["key"], "deleted": True}


def saved(day: int, lines: Iterable[Line]) -> bytes:
    """Return a backup; only that of day 0 is a full one."""
    head = increment_header(f"c{day - 1}") if day else b'{"type":"reset"}\n'
    end = {"type": "checkpoint", "checkpoint": f"c{day}", "live": True}
    return head + "".join(f"{json.dumps(one)}\n" for one in (*lines, end)).encode()
