"""
The write path: coalesce requests, execute them, create their versions as one batch, and
acknowledge it.
"""
