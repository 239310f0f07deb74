"""What the tests in the folders ``service/`` share."""
