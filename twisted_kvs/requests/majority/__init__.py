"""Keys that only the side with most members serves (R53)."""
