"""Reads of many keys from a replica: listings (R24) and the change feed (R26)."""
