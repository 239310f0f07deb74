"""
Keys that only the side with most members serves (R53).

Rule: R53, majority keys.
"""
