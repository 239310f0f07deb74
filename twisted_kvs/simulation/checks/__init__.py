"""The checkers of the guarantees; ``monitor.py`` lists them and calls them."""
