"""Lists and streams: ordered collections of any length, stored in rows (R42)."""
