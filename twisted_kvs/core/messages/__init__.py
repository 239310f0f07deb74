"""Messages between nodes, the requests and results in them, and their encoding."""
