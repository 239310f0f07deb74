"""The state of one replica: its writes, what it takes from peers, and its commits."""
