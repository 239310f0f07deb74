"""
What released programs have stored and offered; a directory for each release.

``make_store.py`` makes the archives, and ``test_stores.py`` opens them.  The list of
what the last release documents is ``surface.txt``, made by ``surface.py``.  The tests
in ``tests/process/`` run the program from the wheel.
"""
