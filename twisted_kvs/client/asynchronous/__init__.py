"""What the clients for asyncio and for Twisted share."""
