"""The subcommands of ``kvs``; ``cli/main.py`` imports each when it is used."""
