"""
Garbage collection: which causal history a replica may forget (R9 to R12, R20).

Rules: R9, delete; R12, stable; R20, retired actors.
"""
