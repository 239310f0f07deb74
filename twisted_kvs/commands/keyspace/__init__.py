"""The keys as one command, transaction or script sees them, and what it may do."""
