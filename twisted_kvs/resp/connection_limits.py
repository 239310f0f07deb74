"""The limits of one Redis connection, in bytes and seconds."""

READ_AHEAD_BYTES = 64 * 1024
"""A Redis connection stops reading its socket while more bytes of input than this wait
to run, unless the client is not reading its replies or is blocked."""
UNREAD_BYTES_MAX = 64 * 1024
"""While more bytes of replies than this are unread by a Redis client, its next command
waits."""
MESSAGES_BYTES_MAX = 8 * 1024 * 1024
"""Limit for the bytes that a pub/sub subscriber may leave unread; beyond it, the next
message disconnects the subscriber."""
COMMAND_S = 30.0
"""Time limit in seconds for a Redis client to send the rest of a command that it has
begun; then its connection is closed."""
CLOSE_S = 15.0
"""Time limit in seconds for a Redis client to read its last replies when the connection
is closing; then the connection is aborted."""
RETRY_S = 0.02
GIVE_UP_S = 1.0
"""Seconds without a reply after which a Redis client may have timed out and written at
another node.  If it has also closed the connection, its pending writes are refused."""
REMOVED_S = 0.5
"""A node that was removed from the cluster closes Redis connections older than this
many seconds, so that their clients look for a master.  Until then they can read why
their commands are refused."""
