"""Where the project's source code is."""

from __future__ import annotations

from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
RELEASES = PROJECT / "tests/releases"
ROOTS = (".ci", "bench", "examples", "tests", "twisted_kvs")
