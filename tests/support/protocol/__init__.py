"""What the tests in the folders ``protocol/`` share."""
