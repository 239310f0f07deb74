"""
CRDTs: counters, hashes, sets, sorted sets, lists and streams whose siblings merge.

Begin with ``state.py`` for items and their history, and ``cells.py`` for increments.
``draft.py`` changes a value, and ``join.py`` merges siblings.

Rules: R32, join; R34, garbage collection in CRDTs.
"""
