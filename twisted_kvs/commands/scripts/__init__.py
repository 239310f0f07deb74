"""Lua scripts as commands of a step; ``lua/`` has the interpreter."""
