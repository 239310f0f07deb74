"""Where the project's source code is."""

from __future__ import annotations

ROOTS = (".ci", "bench", "examples", "tests", "twisted_kvs")
