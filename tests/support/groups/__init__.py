"""What the tests in the folders ``groups/`` share."""
