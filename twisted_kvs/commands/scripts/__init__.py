"""EVAL and the commands that Lua scripts call; ``lua/`` has the interpreter."""
