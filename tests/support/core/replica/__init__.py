"""What the tests in the folders ``core/replica/`` share."""
