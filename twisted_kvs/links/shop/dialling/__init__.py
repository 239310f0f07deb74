"""The HTTP client of a shop; begin with ``remote_office.py``."""
