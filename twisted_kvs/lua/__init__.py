"""Runs the Lua scripts of Redis clients, in a process of their own."""
