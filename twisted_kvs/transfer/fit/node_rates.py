"""The measured rates of one node; ``python -m bench.publish`` rewrites them."""

from __future__ import annotations

READS_PER_S = 19_500
WRITES_PER_S = 4_070
