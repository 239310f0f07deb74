"""Checks of the repository: the manual, the docstrings, packaging, house rules."""
