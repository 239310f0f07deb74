"""Brings a replica up to date: a new one, or one that has missed writes."""
