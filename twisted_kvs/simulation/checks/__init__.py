"""The checkers of the guarantees; ``monitor.py`` lists and calls them."""
