"""The access tokens of clients, and the secrets that the nodes share."""
