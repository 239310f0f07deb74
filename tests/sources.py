"""Where the project's source code is."""

from __future__ import annotations

ROOTS = (".ci", "bench", "tests", "twisted_kvs")
