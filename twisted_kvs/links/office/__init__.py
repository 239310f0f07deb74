"""Head office's side of all links, which only answers; begin with ``office.py``."""
