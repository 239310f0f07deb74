"""The CRDTs of lists and streams."""
