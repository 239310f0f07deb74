"""The release of this program; a module of its own, as every command imports it."""

RELEASE = "0.11.0"
"""The release number; ``setup.cfg`` reads it from here.  It is only displayed:
behaviour between nodes depends on the protocol version."""
REDIS_VERSION = "7.4.0"
"""The version that INFO and HELLO report; clients choose commands by it.
``lua/redis.lua`` has it for scripts."""
