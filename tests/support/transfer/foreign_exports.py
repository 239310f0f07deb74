"""Where the exports of other stores and of older releases are."""

from __future__ import annotations

from pathlib import Path

EXPORTS = Path(__file__).with_name("exports")
