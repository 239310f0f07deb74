"""
The write path: coalesce requests, execute them, create their versions as one batch, and
acknowledge it.

A request enters at ``writes.py``, and ``executor.py`` lists what happens to it.
"""
