"""What the tests in the folders ``simulation/excuses/`` share."""
