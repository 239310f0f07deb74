"""
Checks that garbage collection and pages change no answer (R9 to R12, R45 to R47).

In a *comparison*, two clusters get the same commands and faults at the same virtual
times.  The *subject* is an ordinary cluster.  The *control* never compacts, frees or
sweeps.  Each node of the subject must answer as its counterpart does.

Rules: R9, delete; R12, stable; R45, eviction; R47, pages.
"""
