"""The release of this program; a module of its own, as every command imports it."""

RELEASE = "0.4.0"
"""As in ``setup.cfg``.  It is only shown: rules depend on the protocol version."""
