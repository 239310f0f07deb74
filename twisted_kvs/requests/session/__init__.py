"""
The session that all Redis clients of a node share, since they send no causal payload.

Each client sees what any of them has seen or written, even if another node answers.
Clients that keep a pool of connections need that.  ``requests/session_past.py`` keeps
the payload, and has an example.  The modules here send commands with that payload.
"""
