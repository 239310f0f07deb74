"""The limits of one Redis connection, in bytes and seconds."""

READ_AHEAD_BYTES = 64 * 1024
"""Reading pauses if more input than this waits to run, unless replies are unread."""
UNREAD_BYTES_MAX = 64 * 1024
"""If a client has not read more than this of its replies, its next command waits."""
MESSAGES_BYTES_MAX = 8 * 1024 * 1024
"""The next message disconnects a subscriber that has left more than this unread."""
COMMAND_S = 30.0
"""Time limit for an incomplete command."""
CLOSE_S = 15.0
"""Time limit for a client to take the last replies."""
RETRY_S = 0.02
GIVE_UP_S = 1.0
"""A client that has had no reply for so long may have written at another node."""
REMOVED_S = 0.5
"""A removed node closes older connections, so that their clients look for a master.
Until then they can read why their commands are refused."""
