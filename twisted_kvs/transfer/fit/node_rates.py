"""The measured rates of one node; ``python -m bench.publish`` rewrites them."""

from __future__ import annotations

READS_PER_S = 18_600
WRITES_PER_S = 3_700
