"""What the tests in the folders ``core/crdt/`` share."""
