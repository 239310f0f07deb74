"""What the tests in the folders ``web/port/`` share."""
