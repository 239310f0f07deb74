"""Carries out ``--pull`` and ``--push``, without I/O; begin with ``mirror.py``."""
