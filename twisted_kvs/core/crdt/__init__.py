"""
CRDTs: counters, hashes, sets and sorted sets whose siblings merge (R32 to R34).

Rules: R32, join; R34, garbage collection in CRDTs.
"""
