"""Answers to Redis clients before the commit, and what their loss means."""
