"""What the tests in the folders ``web/bulk/`` share."""
