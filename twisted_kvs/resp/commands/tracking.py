"""
The subcommands of CLIENT for client-side caching.

Rule: R51, client-side caching.
"""

from __future__ import annotations

from functools import partial

from twisted_kvs.commands.args import SYNTAX, integer, quoted
from twisted_kvs.commands.channel_names import INVALIDATIONS, NAME_BYTES_MAX
from twisted_kvs.commands.replies import OK, Pushed, RedisError, Reply, Shape, Shaped
from twisted_kvs.core.errors import Forbidden, Unauthorized
from twisted_kvs.resp.client import RedisClient
from twisted_kvs.resp.subscriptions.tracking import Tracker, TrackingMode

PREFIXES_MAX = 100
"""Limit for a client's prefixes, because each changed key is compared with all."""
_FLAGS = b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"
_SWITCH = (
    "ERR You can't switch {} before disabling tracking for this client, and then "
    "re-enabling it with a different mode."
)


async def tracking(client: RedisClient, state: bytes, words: list[bytes]) -> Reply:
    """CLIENT TRACKING: turn invalidations on or off, or change their options."""
    flags, prefixes, redirect = _parse(client, words)
    if state.upper() == b"OFF":
        client.stop_tracking()
        return OK
    if state.upper() != b"ON":
        raise RedisError(SYNTAX)
    mode = _mode(client.tracker, flags, has_prefixes=bool(prefixes))
    tracker = client.tracker or Tracker(partial(_send, client), mode)
    _check_prefixes(prefixes, tracker.prefixes)
    target = client if redirect is None else client.shared.clients[redirect]
    _check_rights(client, prefixes, target)
    await client.shared.tracking.add(tracker)
    client.tracker, tracker.mode, tracker.noloop = tracker, mode, b"NOLOOP" in flags
    tracker.redirect, tracker.is_broken = redirect, False
    if mode is TrackingMode.BCAST:
        tracker.prefixes = tuple(sorted({*tracker.prefixes, *(prefixes or [b""])}))
    if not tracker.noloop:
        tracker.own_etags.clear()
    return OK


def _parse(
    client: RedisClient, words: list[bytes]
) -> tuple[set[bytes], list[bytes], int | None]:
    flags, prefixes, remaining = set(), [], words[::-1]
    redirect: int | None = None
    while remaining:
        word = remaining.pop().upper()
        if word in _FLAGS:
            flags.add(word)
        elif word == b"PREFIX" and remaining:
            prefixes.append(remaining.pop())
        elif word != b"REDIRECT" or not remaining:
            raise RedisError(SYNTAX)
        elif redirect is not None:
            raise RedisError("ERR A client can only redirect to a single other client")
        elif (redirect := integer(remaining.pop())) not in client.shared.clients:
            raise RedisError("ERR The client ID you want redirect to does not exist")
    return flags, prefixes, redirect


def _mode(
    old: Tracker | None, flags: set[bytes], *, has_prefixes: bool
) -> TrackingMode:
    modes = flags - {b"NOLOOP"}
    if has_prefixes and b"BCAST" not in modes:
        raise RedisError("ERR PREFIX option requires BCAST mode to be enabled")
    if old and (old.mode is TrackingMode.BCAST) != (b"BCAST" in modes):
        raise RedisError(_SWITCH.format("BCAST mode on/off"))
    if len(modes) > 1 and b"BCAST" in modes:
        raise RedisError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if len(modes) > 1:
        raise RedisError("ERR You can't use both OPTIN and OPTOUT")
    mode = TrackingMode[modes.pop().decode()] if modes else TrackingMode.DEFAULT
    if old and {old.mode, mode} == {TrackingMode.OPTIN, TrackingMode.OPTOUT}:
        raise RedisError(_SWITCH.format("OPTIN/OPTOUT mode"))
    return mode


def _check_prefixes(new: list[bytes], old: tuple[bytes, ...]) -> None:
    if len(new) + len(old) > PREFIXES_MAX or any(len(p) > NAME_BYTES_MAX for p in new):
        raise RedisError(
            f"ERR the limit is {PREFIXES_MAX} prefixes of {NAME_BYTES_MAX} bytes for a "
            "client"
        )
    for at, prefix in enumerate(new):
        for kind, others in ("an existing", old), ("another provided", new[at + 1 :]):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    raise RedisError(
                        f"ERR Prefix '{quoted(prefix)}' overlaps with {kind} prefix "
                        f"'{quoted(other)}'. Prefixes for a single client must not "
                        "overlap."
                    )


def _check_rights(
    client: RedisClient, prefixes: list[bytes], target: RedisClient
) -> None:
    if (token := client.token()) is None:
        return
    token.check_right("read")
    for prefix in prefixes:
        token.check_key(client.call(b"GET", [prefix]).named()[0])
    target_token = target.token() if target.password else None
    if target_token is None or target_token.name != token.name:
        raise Forbidden(f"REDIRECT needs a connection with a token of {token.name}")


def _send(client: RedisClient, names: list[bytes] | None) -> None:
    """
    Send an invalidation of the keys that the client's access token allows.

    If the token of the REDIRECT connection forbids one of them, invalidate all keys.
    """
    if (tracker := client.tracker) is None:
        return
    redirect = tracker.redirect
    target = client if redirect is None else client.shared.clients.get(redirect)
    if target is None:
        tracker.is_broken = True
        if client.protocol == 3:
            client.deliver(Pushed([b"tracking-redir-broken", redirect]))
        return
    for party in client, target:
        try:
            token = party.token()
        except Unauthorized:
            party.disconnect()
            names = None
            continue
        if token is not None and names:
            prefix, can_read = token.prefix.encode(), "read" in token.rights
            allowed = [name for name in names if can_read and name.startswith(prefix)]
            names = allowed if party is client or allowed == names else None
    if names == []:
        return
    keys: Reply = None if names is None else [*names]
    if target.protocol == 3:
        target.deliver(Pushed([b"invalidate", keys]))
    elif redirect is not None and target.subscribed:
        target.deliver(Pushed([b"message", INVALIDATIONS, keys]))


def caching(tracker: Tracker | None, word: bytes) -> Reply:
    """CLIENT CACHING: track the next command with OPTIN, or do not with OPTOUT."""
    if tracker is None:
        raise RedisError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode "
            "with OPTIN or OPTOUT mode enabled"
        )
    modes = {b"YES": TrackingMode.OPTIN, b"NO": TrackingMode.OPTOUT}
    if (mode := modes.get(word.upper())) is None:
        raise RedisError(SYNTAX)
    if mode is not tracker.mode:
        raise RedisError(
            f"ERR CLIENT CACHING {word.upper().decode()} is only valid when tracking "
            f"is enabled in {mode.name} mode."
        )
    tracker.caching = True
    return OK


def shown_redirect(tracker: Tracker | None) -> int:
    """Return REDIRECT as Redis shows it: -1 without tracking, 0 without the option."""
    return -1 if tracker is None else tracker.redirect or 0


def tracking_info(tracker: Tracker | None) -> Reply:
    """CLIENT TRACKINGINFO: describe the tracking of this connection."""
    flags = [b"off"]
    if tracker is not None:
        choice = b"caching-yes" if tracker.mode is TrackingMode.OPTIN else b"caching-no"
        flags = [b"on"]
        if tracker.mode is not TrackingMode.DEFAULT:
            flags.append(tracker.mode.name.lower().encode())
        flags.append(choice * tracker.caching)
        flags += [b"noloop" * tracker.noloop, b"broken_redirect" * tracker.is_broken]
    return {
        b"flags": Shaped(Shape.SET, [*filter(None, flags)]),
        b"redirect": shown_redirect(tracker),
        b"prefixes": [*tracker.prefixes] if tracker else [],
    }
