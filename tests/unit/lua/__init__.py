"""The processes that run Lua scripts."""
