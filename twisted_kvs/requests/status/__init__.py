"""What a node reports about itself and its peers."""
