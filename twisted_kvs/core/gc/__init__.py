"""
Garbage collection: which causal history a replica may forget.

Rules: R9, delete; R12, stable; R20, retired actors.
"""
