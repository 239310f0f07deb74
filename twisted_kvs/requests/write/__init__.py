"""The write path: coalesce requests, execute them, mint a batch, acknowledge it."""
