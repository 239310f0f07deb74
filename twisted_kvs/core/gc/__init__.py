"""Garbage collection: which history a replica may forget (R9 to R12, R20)."""
