"""The Redis commands, a module for each family; ``commands/table.py`` lists them."""
