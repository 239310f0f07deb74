"""Creates the parts of ``requests/``, and connects them; begin at ``requests.py``."""
