"""Other people's Redis clients while real nodes fail, restart and move."""
