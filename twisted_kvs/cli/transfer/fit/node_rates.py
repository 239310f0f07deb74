"""The measured rates of one node; ``python -m bench.publish`` rewrites them."""

from __future__ import annotations

READS_PER_S = 15_300
WRITES_PER_S = 3_390
