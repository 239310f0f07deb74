"""Other people's software, with real nodes in place of Redis."""
