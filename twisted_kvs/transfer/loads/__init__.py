"""Sends backups and the keys of other stores to a cluster, as bulk loads."""
