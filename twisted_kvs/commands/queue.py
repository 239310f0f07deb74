"""Runs the commands between MULTI and EXEC on one keyspace."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from .args import Quota
from .command import RedisCall
from .keyspace import Keyspace
from .replies import NoArray, RedisError, Reply


def run_queue(
    keyspace: Keyspace, *, calls: Sequence[RedisCall], watched: Mapping[str, str]
) -> list[Reply] | NoArray:
    """
    Return the replies to commands that use keys, unless a watched key has changed.

    :param watched: the ETags of the keys of WATCH.
    """
    read = [key for call in calls if not call.command.writes for key in call.named()]
    keyspace.will_read(list(dict.fromkeys([*watched, *read])))
    if any(keyspace.etag(key) != etag for key, etag in watched.items()):
        return NoArray()
    replies: list[Reply] = []
    quota = Quota()
    for call in calls:
        try:
            replies.append(call.command.run(keyspace, call.args(quota)))
        except RedisError as error:
            replies.append(error)
    return replies
