"""CRDTs: counters, hashes, sets and sorted sets whose siblings merge (R32 to R34)."""
