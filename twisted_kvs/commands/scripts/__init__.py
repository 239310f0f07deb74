"""Lua scripts and functions, and their commands; ``lua/`` has the interpreter."""
