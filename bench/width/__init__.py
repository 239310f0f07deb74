"""Times each family of features, through each interface; see ``rows.py``."""
