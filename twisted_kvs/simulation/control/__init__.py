"""
Checks that garbage collection, and storing collections in pages, change no answer.

A ``Comparison`` gives two clusters the same commands and faults at the same virtual
times.  The tested cluster is an ordinary one.  The control cluster collects no garbage:
it never compacts tombstones, frees expired values or sweeps unused pages.  Each tested
node must answer as its counterpart in the control does.

Rules: R9, delete; R12, stable; R45, eviction; R47, pages.
"""
