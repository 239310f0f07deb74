"""Values that merge: counters, hashes, sets and sorted sets (R32 to R34)."""
