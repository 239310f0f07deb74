"""
Checks that garbage collection and pages change no answer (R9 to R12, R45 to R47).

A ``Comparison`` gives two clusters the same commands and faults at the same virtual
times.  The tested cluster is an ordinary one.  The control cluster never compacts,
frees or sweeps.  Each tested node must answer as its counterpart in the control does.

Rules: R9, delete; R12, stable; R45, eviction; R47, pages.
"""
