"""
What released programs have stored and offered; a directory for each release.

``make_store.py`` makes the archives, and ``tests/slow/releases/`` opens them.  The list
of what the last release documents is ``surface.txt``, made by ``surface.py``.  Tests
with real nodes run the program from the wheel.
"""
