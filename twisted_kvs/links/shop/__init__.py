"""The shop's side of a link, which runs all rules; begin with ``link.py``."""
