"""Fits calls, answers and feeds to a slow line, without I/O; begin with ``line.py``."""
