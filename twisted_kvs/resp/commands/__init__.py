"""The commands of Redis that the node of the client answers itself."""
