"""What the tests in the folders ``web/`` share."""
