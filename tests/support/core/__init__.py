"""What the tests in the folders ``core/`` share."""
