"""What the tests in the folders ``core/messages/`` share."""
