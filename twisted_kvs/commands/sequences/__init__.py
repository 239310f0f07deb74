"""
Redis lists and streams of any length.  Their elements are stored in rows: internal keys
that each hold a few elements (R42).
"""
