"""The Redis commands that name no key, which the client's own node handles."""
