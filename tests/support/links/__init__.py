"""What the tests in the folders ``links/`` share."""
