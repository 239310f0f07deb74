"""The measured rates of one node; ``python -m bench.publish`` rewrites them."""

from __future__ import annotations

READS_PER_S = 26_700
WRITES_PER_S = 5_150
