"""Records which functions a request passes through."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


@contextmanager
def traced() -> Iterator[list[str]]:
    """List the module and the name of each function that is called meanwhile."""
    calls: list[str] = []

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            module = frame.f_code.co_filename.rpartition("twisted_kvs/")[2]
            calls.extend((module, frame.f_code.co_qualname))

    sys.setprofile(note)
    try:
        yield calls
    finally:
        sys.setprofile(None)
