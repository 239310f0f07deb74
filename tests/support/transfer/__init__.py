"""What the tests in the folders ``transfer/`` share."""
