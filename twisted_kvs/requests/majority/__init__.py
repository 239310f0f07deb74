"""
Keys that only the side with most members serves.

Rule: R53, majority keys.
"""
