"""Bring the generated parts of the manual up to date: ``python -m tests.manual``."""

from __future__ import annotations

from .marks import GENERATED, regenerate

if __name__ == "__main__":
    for page in GENERATED:
        page.write_text(regenerate(page.read_text("utf-8")), "utf-8")
