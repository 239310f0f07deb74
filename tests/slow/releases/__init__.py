"""Today's program beside the stores and the programs of releases."""
