"""Glob patterns, and the settings and channel names that use them."""
